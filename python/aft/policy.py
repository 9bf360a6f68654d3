"""The options of a transaction: its isolation, its deadlines, and how it is retried."""

from __future__ import annotations

import enum
from dataclasses import dataclass
from typing import Literal, TypeAlias

from aft._wire import v1_pb2 as v1
from aft.errors import InvalidRequest, quoted

__all__ = ["Retry", "RetryPolicy"]

DEADLINE_S = 5.0
"""Default wait for one answer, in seconds. The sidecar answers all but commits and aborts within 4 s."""


OUTCOME_S = 10.5
"""Shortest wait for the answer to a commit or an abort, in seconds. The sidecar answers within 10 s."""


COMMIT_DEADLINE_S = 15.0
"""How long a commit is repeated by default, in seconds. One answer may be lost, so this is longer than
``OUTCOME_S``."""


DEADLINE_MAX_S = 86_400.0
"""Longest wait for one answer, in seconds. Sockets do not accept every number as a time-out."""


RUN_DEADLINE_S = 30.0
"""How long ``run`` retries by default, in seconds."""


RESTART_DEADLINE_S = 30.0
"""How long a read or write without a transaction waits for a sidecar that restarts, in seconds."""


DUPLICATE_WAIT_S = 1.0
"""How long ``run`` waits by default for a running attempt of its id, in seconds."""

Isolation: TypeAlias = Literal["read-atomic", "update-atomic", "serializable"]
"""The isolation levels as texts. Each one includes those before it."""


Nested: TypeAlias = Literal["join", "refuse", "separate"]
"""What a call does inside a running transaction: it becomes a part of that transaction, raises
``InvalidRequest``, or runs in a transaction of its own."""


def checked_nested(nested: Nested) -> Nested:
    """Return the option ``nested``, or raise if it has no meaning."""
    if nested not in ("join", "refuse", "separate"):
        raise InvalidRequest(f"nested is {quoted(nested)}, and must be 'join', 'refuse' or 'separate'")
    return nested


class Level(enum.IntEnum):
    """An isolation level, with its number in the protocol. A greater level includes the smaller ones."""

    READ_ATOMIC = v1.ISOLATION_READ_ATOMIC
    UPDATE_ATOMIC = v1.ISOLATION_UPDATE_ATOMIC
    SERIALIZABLE = v1.ISOLATION_SERIALIZABLE

    @property
    def isolation(self) -> Isolation:
        """The level as a text."""
        return _TEXTS[self]

    @property
    def number(self) -> v1.Isolation:
        """The level as a request names it."""
        number: v1.Isolation = self._value_
        return number

    def __str__(self) -> str:
        return self.isolation

    @classmethod
    def parse(cls, isolation: str) -> Level:
        """Find the level of a text; raises ``InvalidRequest`` if there is none."""
        if isolation in _TEXTS:
            return _LEVELS[_TEXTS.index(isolation)]
        names = ", ".join(repr(str(level)) for level in cls)
        raise InvalidRequest(f"isolation is {quoted(isolation)}, and must be one of {names}")


_TEXTS: tuple[Isolation, ...] = ("read-atomic", "update-atomic", "serializable")
_LEVELS = tuple(Level)


def strongest_named(*levels: Level | None) -> Level | None:
    """Give the strongest of the named levels, or ``None`` if no level is named."""
    return max((level for level in levels if level is not None), default=None)


@dataclass(frozen=True)
class RetryPolicy:
    """Exponential backoff with full jitter: each pause is random, from 0 to a ceiling that doubles.

    Jitter spreads the retries of many functions that failed together.
    """

    retries: int | None = None
    """Number of retries after the first try. ``None``: as many as the deadline allows."""

    first_pause_s: float = 0.02
    """Ceiling of the first pause, in seconds."""

    longest_pause_s: float = 2.0
    """Highest ceiling, in seconds, or twice the duration of the last try if that is longer."""

    def is_last(self, failures: int) -> bool:
        """Whether no retry may follow after this number of failures."""
        return self.retries is not None and failures > self.retries

    def pause_s(self, failures: int, draw: float) -> float:
        """Pause after this number of failures, in seconds. ``draw`` is random, from 0 to 1."""
        doublings = min(failures - 1, 60)
        return draw * min(self.longest_pause_s, self.first_pause_s * 2.0**doublings)


@dataclass(frozen=True)
class Retry:
    """A failed try that another one follows. The hook ``on_retry`` receives it before the pause."""

    id: str | None
    """The transaction id; ``None`` if the caller gave none, and no attempt has begun yet."""

    failures: int
    """Number of failed tries in this call, including this one."""

    error: BaseException
    """Why the try failed: an `AftError`, or an exception group of them."""

    pause_s: float
    """Time until the next try, in seconds."""
