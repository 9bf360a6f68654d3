"""Isolation levels: what a commit guarantees beyond read atomicity."""

from __future__ import annotations

import enum
from typing import Literal, TypeAlias

from aft._wire import aft_pb2 as wire
from aft.errors import InvalidRequest, quoted

__all__ = ["Isolation"]

Isolation: TypeAlias = Literal["read-atomic", "update-atomic", "serializable"]
"""The isolation levels as texts. Each one includes those before it."""


class Level(enum.IntEnum):
    """An isolation level, with its number in the protocol. A greater level includes the smaller ones."""

    READ_ATOMIC = wire.ISOLATION_READ_ATOMIC
    UPDATE_ATOMIC = wire.ISOLATION_UPDATE_ATOMIC
    SERIALIZABLE = wire.ISOLATION_SERIALIZABLE

    @property
    def isolation(self) -> Isolation:
        """The level as a text."""
        return _TEXTS[self]

    def __str__(self) -> str:
        return self.isolation

    @classmethod
    def parse(cls, isolation: str) -> Level:
        """Find the level of a text; raises ``InvalidRequest`` if there is none."""
        if isolation in _TEXTS:
            return cls(_TEXTS.index(isolation))
        names = ", ".join(repr(str(level)) for level in cls)
        raise InvalidRequest(f"isolation is {quoted(isolation)}, and must be one of {names}")


_TEXTS: tuple[Isolation, ...] = ("read-atomic", "update-atomic", "serializable")
