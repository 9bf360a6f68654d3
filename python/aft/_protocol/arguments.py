"""Checks what users pass, before a request is made: keys, names, values and lifetimes."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from datetime import datetime, timezone
from typing import Any, TypeAlias

from aft.codecs import BYTES, Codec, Value, encoded
from aft.errors import (
    InvalidRequest,
    WrongType,
    quoted,
)
from aft.ids import sha256

Lifetime: TypeAlias = Mapping[str, Any]
"""The fields of a change that say how long its key keeps the value."""

UNLIMITED: Lifetime = {}
DELETION: Lifetime = {"deletes": True}

TTL_MAX_S = 100 * 365 * 86_400
"""The longest time to live that the sidecar accepts, in seconds: 100 years."""


EXPIRES_MAX_MS = ((1 << 63) - 1) // 1_000_000
"""The latest time that the sidecar accepts, in milliseconds since the Unix epoch."""

OPERATION_BYTES_MAX = 1024

DIGITS_MAX = 1000
"""The most digits of an addition's amount, and of its bounds."""

_TOO_LONG = 10**DIGITS_MAX

TRANSACTION_ID = "TRANSACTION_ID"
"""The key of the tuple that carries the attempt id. Users cannot use this key."""


RESERVED = "_aft."
"""All reserved prefixes begin with this text. Other keys that begin so belong to the user."""

PREFIXES = tuple(
    f"{RESERVED}{purpose}/"
    for purpose in ("acknowledged", "cloudburst", "groups", "messages", "results", "types")
)
"""The reserved prefixes, also those of the HTTP port and of the adapter for Cloudburst."""


def encoded_writes(codec: Codec[Any], writes: Mapping[str, Any]) -> tuple[dict[str, Value], int]:
    """Check and encode writes without copying a value. Also gives the size of the values."""
    values, size = {}, 0
    for key in writes:
        value = writes[key]
        if codec is not BYTES or type(value) is not bytes:
            value = encoded(codec, key, value)
        values[checked_key(key)] = value
        size += value.nbytes if isinstance(value, memoryview) else len(value)
    return values, size


def bytes_of(codec: Codec[Any], key: str, value: Any) -> bytes:
    """Check a write, and give its bytes. The caller may change its own buffer afterwards."""
    return bytes(encoded(codec, checked_key(key), value))


def lifetime_of(ttl: float | None, expires_at: datetime | None, keep_ttl: bool = False) -> Lifetime:
    """Check the options of a write, and make its lifetime."""
    if keep_ttl:
        return {**lifetime_of(ttl, expires_at), "keep_ttl": True}
    if ttl is None:
        return (
            UNLIMITED if expires_at is None else {"expires_ms": checked_time(expires_at, "expires_at")}
        )
    if expires_at is not None:
        raise InvalidRequest("a write takes ttl or expires_at, not both")
    if isinstance(ttl, bool) or not isinstance(ttl, (int, float)):
        raise WrongType(f"ttl must be a number of seconds, not {type(ttl).__name__}")
    # Written so that NaN is refused, too.
    if not 0 < ttl <= TTL_MAX_S:
        raise InvalidRequest(f"ttl is {ttl:g} s, and must be more than 0 s and at most 100 years")
    return {"ttl_ms": math.ceil(ttl * 1000)}


def checked_time(moment: datetime, name: str) -> int:
    """Give an option that is a time in milliseconds since the Unix epoch, or raise."""
    if not isinstance(moment, datetime):
        raise WrongType(f"{name} must be a datetime, not {type(moment).__name__}")
    if moment.tzinfo is None:
        raise InvalidRequest(
            f"{name} has no time zone: machines with other time zones would read another time from it"
        )
    milliseconds = math.ceil(moment.astimezone(timezone.utc).timestamp() * 1000)
    if not 0 < milliseconds <= EXPIRES_MAX_MS:
        raise InvalidRequest(f"{name} is {moment}, and must be between the years 1970 and 2262")
    return milliseconds


def checked_amount(by: int) -> int:
    """Return the amount of an increment, or raise."""
    if isinstance(by, bool) or not isinstance(by, int):
        raise WrongType(f"by must be an int, not {type(by).__name__}")
    return by


def decimal_of(number: int, name: str) -> str:
    """Give the amount or a bound of an addition as text, or raise."""
    if isinstance(number, bool) or not isinstance(number, int):
        raise WrongType(f"{name} must be an int, not {type(number).__name__}")
    if abs(number) >= _TOO_LONG:
        raise InvalidRequest(f"{name} has more than {DIGITS_MAX} digits")
    return f"{number:d}"


def distinct_keys(keys: Iterable[str]) -> list[str]:
    """Check a user's keys, and leave out repeated ones."""
    if isinstance(keys, str):
        # Its letters would be taken for keys.
        raise WrongType(f"keys must be a list of keys, not the one key {quoted(keys)}")
    return list(dict.fromkeys(map(checked_key, keys)))


def checked_key(key: str) -> str:
    """Return a key, or raise if users cannot use it."""
    # Most keys pass with these comparisons alone.
    if type(key) is str and key.isascii() and key and key[0] not in "_T":
        return key
    if checked_text(key, "a key") in {"", TRANSACTION_ID}:
        raise InvalidRequest(f"{key!r} is not a usable key")
    if is_reserved(key):
        prefix = key[: key.index("/") + 1]
        raise InvalidRequest(f"the key {quoted(key)} is reserved, as all keys that begin with {prefix}")
    return key


def checked_text(text: str, what: str) -> str:
    """Return a text, or raise if it cannot be a part of a key. ``what`` names the text in the error."""
    if not isinstance(text, str):
        raise WrongType(f"{what} must be a str, not {type(text).__name__}")
    try:
        text.encode()
    except UnicodeEncodeError:
        raise InvalidRequest(f"{what} cannot be written as UTF-8: {quoted(text)}") from None
    return text


def checked_prefix(prefix: str) -> str:
    """Return a prefix, or raise if users cannot use it."""
    if is_reserved(checked_text(prefix, "prefix")):
        raise InvalidRequest(f"prefix is {quoted(prefix)}, and keys that begin so are reserved")
    return prefix


def checked_name(name: str, what: str) -> str:
    """Return the name of a topic, a group, a scope or an operation, or raise."""
    if not checked_text(name, what):
        raise InvalidRequest(f"{what} must not be empty")
    return name


def checked_operation(name: str) -> str:
    """Give the name of an operation as the sidecar takes it. A long name becomes its hash."""
    text = checked_name(name, "name").encode()
    return name if len(text) <= OPERATION_BYTES_MAX else sha256(text).hex()


def is_reserved(key: str) -> bool:
    """Whether a key, or each key with this prefix, is reserved."""
    return key.startswith(PREFIXES)
