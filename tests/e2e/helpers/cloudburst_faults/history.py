"""The record of a run: what the clients have asked and seen, and when the faults were injected.

All times are seconds of one monotonic clock. A call's start is noted before it is sent, and an answer
after it has arrived, so a slow client can hide a wrong order but cannot invent one.
"""

from __future__ import annotations

import enum
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple


@dataclass(frozen=True)
class Operation:
    """A transaction. If it has an id, a client may call it several times."""

    number: int
    #: The amount that it adds to the balance of each key. It also appends its number to these keys.
    updates: Mapping[str, int] = field(default_factory=dict)
    #: The sets to which it adds its number.
    additions: frozenset[str] = frozenset()
    output_key: str = ""
    has_id: bool = False
    is_deployed: bool = False
    #: Whether its last function raises an exception, after all puts.
    raises: bool = False
    #: Whether it reads the final state, after all faults and all other calls.
    is_closing: bool = False

    @property
    def keys(self) -> frozenset[str]:
        """The lists and sets that it writes."""
        return self.additions.union(self.updates)


class Read(NamedTuple):
    """The value that a function got for a key, before any put of its own."""

    key: str
    balance: int
    #: The operations that have led to this value, of which the last one has written it. Of a set, its
    #: members, and of an output key, the operation whose result it has.
    entries: tuple[int, ...]


class Outcome(enum.Enum):
    RESULT = "result"
    #: An ordinary error, or a refusal by the scheduler. Both promise that the call has no effect.
    ERROR = "error"
    UNKNOWN = "may have taken effect"
    RESULT_LOST = "has taken effect"


class Answer(NamedTuple):
    at: float
    outcome: Outcome
    reads: tuple[Read, ...] = ()
    text: str = ""
    #: The operation that has computed the result, and the versions of its functions.
    number: int | None = None
    versions: tuple[int, ...] = ()

    @property
    def is_planned(self) -> bool:
        """Whether it is the error of a function that was told to raise."""
        return self.outcome is Outcome.ERROR and "planned failure" in self.text


@dataclass(eq=False)
class Call:
    operation: Operation
    began: float
    scheduler: int = 0
    is_direct: bool = False
    #: The id that the scheduler gave, by which the logs name the call. Empty if it gave none.
    name: str = ""
    #: Each direct response, or each value that the future had.
    answers: list[Answer] = field(default_factory=list)

    @property
    def has_future(self) -> bool:
        """Whether the scheduler has returned a future, and has thereby promised an answer."""
        return bool(self.name) and not self.is_direct

    def has(self, outcome: Outcome) -> bool:
        return any(answer.outcome is outcome for answer in self.answers)

    def __str__(self) -> str:
        kind = "direct call" if self.is_direct else "call"
        identity = "with" if self.operation.has_id else "without"
        operation = f"operation {self.operation.number} {identity} an id"
        return f"the {kind} '{self.name}' ({operation}, at {self.began:.2f} s)"


@dataclass
class Fault:
    kind: str
    began: float
    #: The time at which the cluster was ready again.
    ended: float = float("inf")
    #: The processes or machines that it has hit.
    target: str = ""
    #: Whether it has killed a process in which functions run.
    is_crash: bool = False
    #: The schedulers that have lost their memory, and with it the calls that have no future.
    dead: frozenset[int] = frozenset()

    def overlaps(self, began: float, ended: float) -> bool:
        return self.began <= ended and began <= self.ended

    def __str__(self) -> str:
        return f"{self.began:.2f} s to {self.ended:.2f} s: {self.kind} ({self.target})"


@dataclass
class History:
    calls: list[Call] = field(default_factory=list)
    faults: list[Fault] = field(default_factory=list)
    #: The time at which each `deploy` has returned. The first one has made the version 1.
    deployments: list[float] = field(default_factory=list)

    def summary(self) -> str:
        """The number of calls of each kind, of their first answers, and of each kind of fault."""
        calls = self.calls
        kinds = {
            "direct": sum(call.is_direct for call in calls),
            "with an id": sum(call.operation.has_id for call in calls),
            "repeated": len(calls) - len({call.operation.number for call in calls}),
            "with members": sum(bool(call.operation.additions) for call in calls),
            "answered after their scheduler's death": sum(map(self._has_outlived_its_scheduler, calls)),
        }
        answers = Counter(map(_first_answer, calls))
        faults = Counter(fault.kind for fault in self.faults)
        longest = max((call.answers[0].at - call.began for call in calls if call.answers), default=0)
        return (
            f"{len(calls)} calls: {_listed(kinds)}\n"
            f"answers: {_listed(answers)}; the slowest took {longest:.1f} s\n"
            f"{len(self.deployments)} deployments, {len(self.faults)} faults: {_listed(faults)}"
        )

    def _has_outlived_its_scheduler(self, call: Call) -> bool:
        if not (call.has_future and call.answers):
            return False
        deaths = (fault for fault in self.faults if call.scheduler in fault.dead)
        return any(call.began < death.began < call.answers[0].at for death in deaths)


def _first_answer(call: Call) -> str:
    if not call.answers:
        return "none"
    outcome = call.answers[0].outcome
    if outcome is Outcome.ERROR and not call.name:
        return "refusal"
    return "planned error" if call.answers[0].is_planned else outcome.value


def _listed(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{name} {count}" for name, count in sorted(counts.items()))
