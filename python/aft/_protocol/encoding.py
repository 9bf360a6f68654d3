"""The frequent requests, as protobuf bytes that are made by hand.

The library takes as long for a get as the socket does, and copies a value three times. Protobuf messages
may be concatenated, so a request is a list of fields, and the library makes the rare ones.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Iterable, Mapping
from typing import Any, TypeAlias

from aft._wire import v1_pb2 as v1

# The tags of fields of a request.
ATTEMPT = b"\x0a"
STEP = b"\x1a"
ONCE = b"\x4a"
AFTER = b"\x5a"
TRACEPARENT = b"\x72"
TRIES = b"\xa0\x01"
AGE_MS = b"\xa8\x01"

# Whole fields of a request.
BEGIN = b"\x12\x00"
COMMIT = b"\x22\x00"
HAND_ON = b"\x32\x00"
WANTS_ID = b"\x80\x01\x01"
FRESH = b"\x90\x01\x01"
ISOLATIONS: dict[int | None, bytes] = {None: b"", 0: b"\x50\x00", 1: b"\x50\x01", 2: b"\x50\x02"}
"""By the named level. The field is optional, so read-atomic is sent although its number is 0."""

LARGE_BYTES = 64 << 10
"""A value of this size is sent from its own memory."""

_SHORT_KEY_BYTES = 124
_GET_HEADS = [b"\x1a%c\x0a%c\x0a%c" % (size + 4, size + 2, size) for size in range(_SHORT_KEY_BYTES)]
"""By the size of a short key: the bytes of a get that precede the key."""


class Parts:
    """A request with large values, which are not copied."""

    def __init__(self, parts: list[bytes], size: int) -> None:
        self.parts: list[bytes] = []
        for is_large, run in itertools.groupby(parts, lambda part: len(part) >= LARGE_BYTES):
            alike = list(run)
            self.parts += alike if is_large else [b"".join(alike)]
        self._size = size

    def __len__(self) -> int:
        return self._size

    def __bytes__(self) -> bytes:
        return b"".join(self.parts)


Encoded: TypeAlias = bytes | Parts
Sendable: TypeAlias = v1.TransactRequest | Encoded


def joined(parts: list[bytes]) -> Encoded:
    """Make a request of its fields."""
    size = sum(map(len, parts))
    return b"".join(parts) if size < LARGE_BYTES else Parts(parts, size)


def parsed(request: Sendable) -> v1.TransactRequest:
    """Give a request as a message, for code that looks into it."""
    if isinstance(request, (bytes, Parts)):
        return v1.TransactRequest.FromString(bytes(request))
    return request


def serialized(request: Sendable) -> Encoded:
    """Give a request as bytes."""
    return request if isinstance(request, (bytes, Parts)) else request.SerializeToString()


@functools.lru_cache(1024)
def varint(number: int) -> bytes:
    """Write a number of protobuf."""
    return b"%c" % number if number < 0x80 else b"%c%b" % (number & 0x7F | 0x80, varint(number >> 7))


def field(tag: bytes, data: bytes) -> bytes:
    """Make a field that holds bytes, a text or a message."""
    return tag + varint(len(data)) + data


def get_step(key: str) -> bytes:
    """Make the step that reads one key."""
    name = key.encode()
    return _GET_HEADS[len(name)] + name if len(name) < _SHORT_KEY_BYTES else get_many_step((key,))


def get_many_step(keys: Iterable[str]) -> bytes:
    """Make the step that reads keys."""
    names = b"".join([field(b"\x0a", key.encode()) for key in keys])
    return field(STEP, field(b"\x0a", names))


def put_step(writes: Iterable[tuple[str, bytes, Mapping[str, Any]]]) -> list[bytes]:
    """Make the step that writes keys, each with its lifetime. Each value is a part by itself."""
    parts, size = [b""], 0
    for key, value, lifetime in writes:
        name = key.encode()
        fields = b"\x0a" + varint(len(name)) + name + b"\x12" + varint(len(value))
        if lifetime:
            fields = v1.Change(**lifetime).SerializeToString() + fields
        head = b"\x0a" + varint(len(fields) + len(value)) + fields
        parts += head, value
        size += len(head) + len(value)
    length = varint(size)
    parts[0] = STEP + varint(1 + len(length) + size) + b"\x1a" + length
    return parts


def guard_step(key: str) -> bytes:
    """Make a check that each version passes. Behind a put of the key, it asks for update-atomic."""
    check = v1.Check(key=key, none_of=v1.Versions())
    return field(STEP, v1.Step(check=check).SerializeToString())


def add_step(key: str, by: int, lifetime: Mapping[str, Any]) -> bytes:
    """Make the step that adds to a counter."""
    name, amount = key.encode(), b"%d" % by
    add = b"\x0a%b%b\x12%b%b" % (varint(len(name)), name, varint(len(amount)), amount)
    if lifetime:
        add += v1.Add(**lifetime).SerializeToString()
    return field(STEP, b"\x2a%b%b" % (varint(len(add)), add))


def generated_once(id: str) -> bytes:  # noqa: A002
    """Make the field that names work by an id which the caller has not chosen."""
    name = id.encode()
    return field(ONCE, b"\x0a%b%b\x28\x01" % (varint(len(name)), name))
