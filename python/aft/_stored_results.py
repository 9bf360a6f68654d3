"""Stores what the first run of a transaction id returned, so that a replay can return it, too.

The transaction that takes effect writes a *record* under a key of its own id. A record consists of a
byte for the serializer, a byte for the length of the fingerprint, the fingerprint, and the serialized
value.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, Literal, TypeAlias

from aft import _flows, _key_values
from aft._effects import Flow, pause
from aft._flows import RunResult, Settings
from aft._lifetime import Lifetime
from aft._requests import Limits, Put
from aft._reserved_keys import result_key
from aft.codecs import PICKLE
from aft.errors import (
    AlreadyCommitted,
    InvalidRequest,
    OutcomeUnknown,
    RetryableError,
    SidecarUnavailable,
    Unsupported,
    WrongType,
    quoted,
    shortened,
)
from aft.ids import sha256
from aft.policy import RetryPolicy
from aft.tokens import commits_of

__all__ = ["Serializer"]

Serializer: TypeAlias = Literal["json", "pickle", "bytes"]
"""How a return value is stored."""

RESULT_BYTES_MAX = 1 << 20
"""The largest serialized value."""

LIFETIME = Lifetime(ttl_ms=4 * 3_600_000)
"""Twice the default retry window of a sidecar. For so long, the sidecar keeps outcomes."""


class PutResult(Put):
    """Writes the record of a value, which must last as long as the outcome of its id."""

    def check_limits(self, limits: Limits) -> None:
        super().check_limits(limits)
        self.lifetime = Lifetime(ttl_ms=max(LIFETIME.ttl_ms, 2 * limits.retry_window_ms))


@dataclass(frozen=True)
class Format:
    """A way to serialize values."""

    code: bytes
    dump: Callable[[Any], bytes]
    load: Callable[[bytes], Any]


def _json_of(value: Any) -> bytes:
    text = json.dumps(value, allow_nan=False, ensure_ascii=False, separators=(",", ":"))
    if json.loads(text) != value:
        raise ValueError("JSON would change it: it has no tuples, and all keys of its objects are texts")
    return text.encode()


def _bytes_of(value: Any) -> bytes:
    if not isinstance(value, (bytes, bytearray, memoryview)):
        raise TypeError("it is not bytes")
    return bytes(value)


_FORMATS: dict[str, Format] = {
    "json": Format(b"j", _json_of, json.loads),
    "pickle": Format(b"p", lambda value: bytes(PICKLE.encode(value)), PICKLE.decode),
    "bytes": Format(b"b", _bytes_of, bytes),
}


class ResultStore:
    """Stores and finds return values, with the options that the user chose."""

    def __init__(self, serializer: Serializer | None, fingerprint: str | bytes | None) -> None:
        if serializer is not None and serializer not in _FORMATS:
            names = ", ".join(map(repr, _FORMATS))
            raise InvalidRequest(
                f"serializer is {quoted(serializer)}, and must be one of {names}, or None to store "
                "nothing"
            )
        self._serializer = serializer
        self._fingerprint = b"" if fingerprint is None else _digest(fingerprint)

    def save(self, settings: Settings, attempt: str, id: str, value: Any) -> Flow[None]:  # noqa: A002
        """Write the record of a value in the attempt that is about to commit."""
        record = self._record_of(value)
        if record is None:
            return
        try:
            yield from _key_values.put(settings, PutResult(attempt, {result_key(id): record}, LIFETIME))
        except Unsupported:
            # The original AFT cannot forget the record. A replay has no value there, as before.
            if self._fingerprint:
                raise

    def add_to(self, settings: Settings, done: RunResult, until: float) -> Flow[RunResult]:
        """Give a replay the value of the first run."""
        if done.replayed:
            record = yield from _find(settings, done, until)
            done.value = self._value_in(record, done.id)
        return done

    def _record_of(self, value: Any) -> bytes | None:
        # A missing record stands for `None`, so functions without a value cost no write.
        if (value is None or self._serializer is None) and not self._fingerprint:
            return None
        head = bytes([len(self._fingerprint)]) + self._fingerprint
        if value is None or self._serializer is None:
            return b"-" + head
        chosen = _FORMATS[self._serializer]
        try:
            body = chosen.dump(value)
        except Exception as error:
            raise InvalidRequest(
                f"the function returned {type(value).__name__!r}, which serializer={self._serializer!r} "
                f"cannot store for replays: {shortened(str(error))}. Choose another serializer, or None "
                "to store nothing"
            ) from error
        if len(body) > RESULT_BYTES_MAX:
            raise InvalidRequest(
                f"the function returned a value of {len(body)} bytes, and at most {RESULT_BYTES_MAX} "
                "can be stored for replays: write it to a key, or choose serializer=None"
            )
        return chosen.code + head + body

    def _value_in(self, record: bytes | None, id: str) -> Any:  # noqa: A002
        if record is None:
            return None
        code, body_at = record[:1], 2 + record[1]
        fingerprint, body = record[2:body_at], record[body_at:]
        if self._fingerprint and fingerprint and fingerprint != self._fingerprint:
            raise InvalidRequest("the id has taken effect with another fingerprint", id)
        if code == b"-" or self._serializer is None:
            return None
        if code != _FORMATS[self._serializer].code:
            stored = next((name for name, one in _FORMATS.items() if one.code == code), "unknown")
            raise InvalidRequest(
                f"the first run stored its value with serializer={stored!r}, not {self._serializer!r}",
                id,
            )
        try:
            return _FORMATS[self._serializer].load(body)
        except Exception as error:
            why = f"the transaction has taken effect, and its value cannot be loaded: {quoted(error)}"
            raise AlreadyCommitted(why, id) from error


def _digest(fingerprint: str | bytes) -> bytes:
    if not isinstance(fingerprint, (str, bytes)):
        raise WrongType(f"fingerprint must be str or bytes, not {type(fingerprint).__name__}")
    text = fingerprint.encode() if isinstance(fingerprint, str) else fingerprint
    return sha256(text)


def _find(settings: Settings, done: RunResult, until: float) -> Flow[bytes | None]:
    """Read the record of a committed id, which another node may have written."""
    # This loop does the waiting, with the deadline of the run.
    failures, settings = 0, replace(settings, restart_deadline_s=0)
    while True:
        try:
            return (yield from _read(settings, done))
        except (RetryableError, SidecarUnavailable, OutcomeUnknown) as error:
            failures += 1
            wait_s = _flows.pause_s(settings, RetryPolicy(), failures, until, error=error)
            if wait_s is None:
                why = f"the transaction has taken effect, and its value cannot be read: {error.message}"
                raise AlreadyCommitted(why, done.id, done.token) from error
        yield from pause(wait_s)


def _read(settings: Settings, done: RunResult) -> Flow[bytes | None]:
    key = result_key(done.id)
    yield from _flows.catch_up(settings, commits_of(done.token))
    found = yield from _key_values.read_any(settings, None, [key])
    return found[key]
