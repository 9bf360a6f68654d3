"""The runs of the functions in one transaction: what each has done, and their one order."""

from __future__ import annotations

import enum
import itertools
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from aft._protocol.arguments import is_reserved
from aft._wire import v1_pb2 as v1
from aft.errors import quoted

if TYPE_CHECKING:
    from aft.testing._additions import Addition
    from aft.testing._cluster import Range, Stored


class Kind(enum.IntEnum):
    """Who runs a function. Of two overlapping runs, the greater kind decides what happens."""

    UNNAMED = 0
    """A plain transaction, or a run that only begins, merges or commits."""

    PLANNED = 1
    NAMED = 2


@dataclass(frozen=True)
class Effect:
    """What one run has done to one key."""

    stored: Stored | None = None
    """The value of the last put or increment."""

    increment: int | None = None
    """The amount, if the run has only incremented the key, and has not read it before."""

    has_put: bool = False
    """Whether the run has replaced the value, and with it the bounds of earlier additions."""

    addition: Addition | None = None
    """What the commit adds on top."""


@dataclass(eq=False)
class Run:
    """One run of a function. A plain transaction has a single run."""

    function: v1.Function = field(default_factory=v1.Function)
    #: The runs whose tokens this run has taken.
    parents: tuple[Run, ...] = field(default=(), repr=False)
    #: The keys that it has read, other than by an increment or from its own put.
    read_keys: set[str] = field(default_factory=set)
    incremented: set[str] = field(default_factory=set)
    ranges: set[Range] = field(default_factory=set)
    effects: dict[str, Effect] = field(default_factory=dict)
    #: The deliveries that it has acknowledged.
    receipts: set[str] = field(default_factory=set)
    #: The keys with a newer version than the moment has shown.
    passed_over: set[str] = field(default_factory=set)

    def __str__(self) -> str:
        return (
            f"the step {quoted(self.function.name)}" if self.function.name else "a step without a name"
        )

    @property
    def kind(self) -> Kind:
        """Who runs the function."""
        if self.function.call:
            return Kind.PLANNED
        return Kind.NAMED if self.function.name else Kind.UNNAMED

    def effect_on(self, key: str) -> Effect:
        """Give what the run has done to a key so far."""
        return self.effects.get(key, _NO_EFFECT)

    def has_got(self, key: str) -> bool:
        """Whether a get, a check or a scan has shown what others have left in a key."""
        if key in self.read_keys:
            return True
        return any(key in scanned for scanned in self.ranges) and not is_reserved(key)

    def has_read(self, key: str) -> bool:
        """Like `has_got`, but the sum of an increment counts, too."""
        return key in self.incremented or self.has_got(key)


_NO_EFFECT = Effect()


def in_order(last: Iterable[Run]) -> list[Run]:
    """List these runs and all before them: depth first, and a join after its last parent.

    Further runs never change the order of these. So all joins of a transaction pick the same winners.
    """
    children: dict[Run, list[Run]] = {run: [] for run in last}
    unvisited = list(children)
    while unvisited:
        run = unvisited.pop()
        for parent in run.parents:
            if parent not in children:
                unvisited.append(parent)
            children.setdefault(parent, []).append(run)
    awaited = {run: len(run.parents) for run in children}
    groups = [[run for run in children if not run.parents]]
    ordered: list[Run] = []
    while groups:
        ordered += (group := groups.pop())
        ready = []
        for child in (child for run in group for child in children[run]):
            awaited[child] -= 1
            if not awaited[child]:
                ready.append(child)
        # Siblings of one rank go together, so that their children decide, and not the order of tokens.
        ready.sort(key=_rank, reverse=True)
        groups += (list(equals) for _, equals in itertools.groupby(ready, _rank))
    return ordered


def _rank(run: Run) -> tuple[int, str]:
    """Order siblings by what is the same in each try."""
    return run.function.call, run.function.name
