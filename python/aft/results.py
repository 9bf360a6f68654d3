"""Outcomes and results of transactions."""

from __future__ import annotations

import enum
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from aft.tokens import Token, Tokens, as_tuple

__all__ = ["Outcome", "Result", "Uncommitted"]

T = TypeVar("T")


class Outcome(enum.Enum):
    """The outcome of a transaction. An aborted id can be run again, under its successor."""

    COMMITTED = "committed"
    ABORTED = "aborted"


@dataclass(frozen=True)
class Result(Generic[T]):
    """The result of a transaction that has taken effect."""

    id: str
    """The transaction id under which the function took effect."""

    value: T | None
    """The function's return value. For a replay, the value that the first run returned, or ``None`` if
    that value was not stored."""

    replayed: bool
    """The id had taken effect before. Either another run has committed, or the function has committed
    itself and failed then."""

    attempts: int
    """Number of tries in this call, including tries in which no attempt began."""

    token: Token | None = None
    """The session token: give it as ``after`` to read the writes on any node. ``None`` if the token is
    not known. In a DAG, let the function that commits return its token."""

    joined: bool = False
    """The call has joined a running transaction. Its writes take effect only if that one commits."""

    has_value: bool = field(default=True, compare=False)
    """``False`` for a replay whose first run could not store its value, or with ``serializer=None``.
    Then ``value`` is ``None``, even if the function returned a value."""


@dataclass(frozen=True)
class Uncommitted(Generic[T]):
    """What the functions of a DAG leave to `run_dag` to commit."""

    value: T
    """The value of the DAG. `run_dag` stores it in the same transaction, so a replay returns it, too."""

    tokens: Tokens
    """The tokens of the last functions, which were steps."""

    def __post_init__(self) -> None:
        # An iterator could be read only once.
        object.__setattr__(self, "tokens", as_tuple(self.tokens))
