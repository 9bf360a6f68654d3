"""Compares the values and arguments of calls between two runs, and runs no code of the user's objects.

Pickling or `==` could load a lazy object, such as a queryset, and so change what the program does.
"""

from __future__ import annotations

import collections
import datetime
import decimal
import enum
import operator
import types
import uuid
from collections.abc import Callable, Iterable, Iterator
from typing import Any

SCALARS = frozenset((type(None), bool, int, float, str, bytes))
"""The usual types whose objects never change."""

_COMPARABLE = SCALARS | {complex, range, datetime.date, datetime.timedelta, datetime.timezone, uuid.UUID}
_CONSTANTS = (enum.Enum, type, types.FunctionType, datetime.tzinfo)
_COLLECTIONS: tuple[Any, ...] = (list, tuple, set, frozenset, collections.deque)
_RECORD_MARKS = ("__dataclass_fields__", "__attrs_attrs__", "__pydantic_fields_set__")
_TIME_FIELDS = ("hour", "minute", "second", "microsecond", "fold")


def _parts_of_time(value: datetime.time | datetime.datetime) -> list[object]:
    zone: object = value.tzinfo
    # Parsers such as pydantic's make a new zone for each value. A zone that is not written in Python
    # runs no code of the user, so it may be asked for its offset.
    if isinstance(getattr(type(zone), "utcoffset", None), types.MethodDescriptorType):
        zone = (type(zone), str(zone), value.utcoffset())
    return [*operator.attrgetter(*_TIME_FIELDS)(value), zone]


_PARTS: dict[type, Callable[[Any], Iterable[Any]]] = {
    bytearray: lambda value: [bytes(value)],
    decimal.Decimal: lambda value: [str(value)],
    datetime.time: _parts_of_time,
    datetime.datetime: lambda value: [value.date(), *_parts_of_time(value)],
}
"""Types whose own comparison would miss a change, or ask the user's time zone."""


class Contents:
    """What a value holds now: its plain data, in containers and in the fields of records."""

    def __init__(self, value: object) -> None:
        #: Whether the value holds no other objects. Of those, only the identity is kept.
        self.is_complete = True
        self._parts: list[object] = []
        # Each container stays alive during the walk, so that no later one gets its id.
        visited: dict[int, tuple[int, object]] = {}
        pending = [value]
        while pending:
            one = pending.pop()
            if type(one) in _COMPARABLE or issubclass(type(one), _CONSTANTS):
                self._parts.append(one)
            elif id(one) in visited:
                self._parts += (Contents, visited[id(one)][0])
            elif (parts := _parts_of(one)) is None:
                self.is_complete = False
                self._parts.append(one)
            else:
                visited[id(one)] = len(self._parts), one
                self._parts += (type(one), len(parts))
                (self._parts if SCALARS.issuperset(map(type, parts)) else pending).extend(parts)

    def matches(self, value: object) -> bool:
        """Whether a value has the same data, and the same other objects."""
        now = Contents(value)._parts
        return len(now) == len(self._parts) and all(map(_is_same, self._parts, now))


def _is_same(before: object, now: object) -> bool:
    if before is now:
        return True
    if type(before) is not type(now) or type(now) not in _COMPARABLE:
        return False
    # NaN does not equal itself.
    return before == now or (type(now) is float and repr(before) == repr(now))


def _parts_of(value: Any) -> list[Any] | None:
    """List the items and fields of a container or a record. ``None`` for any other object."""
    kind = type(value)
    if kind in _PARTS:
        return list(_PARTS[kind](value))
    # A subclass may override the methods, so those of the base class are called.
    if issubclass(kind, dict):
        return [*dict.keys(value), *dict.values(value), *fields_of(value)]
    for base in _COLLECTIONS:
        if issubclass(kind, base):
            return [*base.__iter__(value), *fields_of(value)]
    is_record = any(mark in vars(base) for base in kind.__mro__ for mark in _RECORD_MARKS)
    return list(fields_of(value)) if is_record or kind is types.SimpleNamespace else None


def fields_of(value: object) -> Iterator[Any]:
    """Give the names and values of the stored attributes. No property runs."""
    if type(value) is dict or type(value) in _COLLECTIONS:
        return
    for base in type(value).__mro__:
        for name, slot in tuple(vars(base).items()):
            is_dict = name == "__dict__" and type(slot) is types.GetSetDescriptorType
            if is_dict or type(slot) is types.MemberDescriptorType:
                try:
                    yield from (name, slot.__get__(value))
                except AttributeError:
                    continue
