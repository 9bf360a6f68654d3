"""The calls of a mapping that read and then write. Each is one flow, so that it takes one turn.

A call that may write nothing has no guard, so it must read the store's version.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from aft._flows.attempts import operations
from aft._flows.attempts.attempt import Attempt
from aft._flows.running.scans import Scanner
from aft._protocol.arguments import UNLIMITED
from aft._protocol.flow import Flow
from aft.codecs import BYTES, Codec, decoded, encoded

MISSING: Any = object()


def take(attempt: Attempt, key: str, decode: Callable[[bytes], Any], fresh: bool) -> Flow[Any]:
    """Delete a key and give its value; `MISSING` if there is none."""
    with operations.undisturbed(attempt, key):
        data = (yield from operations.get(attempt, [key], fresh=fresh))[key]
        if data is None:
            return MISSING
        value = decode(data)
        yield from operations.delete(attempt, [key])
    return value


def take_first(attempt: Attempt, prefix: str, codec: Codec[Any]) -> Flow[tuple[str, Any] | None]:
    """Delete the first key with a prefix, and give it with its value."""
    with operations.undisturbed(attempt, prefix, is_prefix=True):
        for key, value in (yield from _scan(attempt, Scanner(prefix, None, 1, True, codec, True))):
            yield from operations.delete(attempt, [key])
            return key, value
    return None


def set_default(attempt: Attempt, key: str, default: Any, codec: Codec[Any]) -> Flow[Any]:
    """Write a key if it is missing. Gives its value."""
    with operations.undisturbed(attempt, key):
        data = (yield from operations.get(attempt, [key], fresh=True))[key]
        if data is not None:
            return decoded(codec, key, data)
        yield from operations.put(attempt, {key: encoded(codec, key, default)}, UNLIMITED, BYTES)
    return default


def clear(attempt: Attempt, prefix: str) -> Flow[None]:
    """Delete all keys with a prefix."""
    with operations.undisturbed(attempt, prefix, is_prefix=True):
        keys = yield from _scan(attempt, Scanner(prefix, None, None, False, BYTES, True))
        yield from operations.delete(attempt, keys)


def _scan(attempt: Attempt, scanner: Scanner) -> Flow[list[Any]]:
    found: list[Any] = []
    while not scanner.is_done:
        found += yield from scanner.next_page(attempt.settings, attempt)
    return found
