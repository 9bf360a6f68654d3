"""Stores what the first run of a transaction id returned, so that a replay can return it, too.

The transaction that takes effect writes a *record* under a key of its own id. A record consists of a
byte for the serializer, a byte for the length of the fingerprint, the fingerprint, and the serialized
value.

A client of version 0.2.0 refuses an unknown first byte, and ignores the body of a record that begins
with ``-``. So the formats that it lacks begin with ``-``, and the first byte of the body names them.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, Literal, TypeAlias

from aft import _flows, _key_values, _tagged_json, _telemetry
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

Serializer: TypeAlias = Literal["auto", "json", "pickle", "bytes"]
"""How a return value is stored. Only ``"auto"`` commits a function whose value it cannot store."""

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

_SERIALIZERS = ("auto", *_FORMATS)
_TAGGED = Format(b"-t", _tagged_json.dump, _tagged_json.load)
_NONE = b"-"
_NOT_STORED = b"-?"

_warned_of: set[str] = set()
"""The types of the values that this process could not store."""


class ResultStore:
    """Stores and finds return values, with the options that the user chose."""

    def __init__(self, serializer: Serializer | None, fingerprint: str | bytes | None) -> None:
        if serializer is not None and serializer not in _SERIALIZERS:
            names = ", ".join(map(repr, _SERIALIZERS))
            raise InvalidRequest(
                f"serializer is {quoted(serializer)}, and must be one of {names}, or None to store "
                "nothing"
            )
        self._serializer = serializer
        self._fingerprint = b"" if fingerprint is None else _digest(fingerprint)

    def save(self, settings: Settings, attempt: str, id: str, value: Any) -> Flow[None]:  # noqa: A002
        """Write the record of a value in the attempt that is about to commit."""
        if value is None or self._serializer is None:
            # A missing record stands for `None`, so functions without a value cost no write.
            if self._fingerprint:
                yield from self._put(settings, attempt, id, _NONE)
        elif self._serializer != "auto":
            yield from self._put(settings, attempt, id, *_serialized(value, self._serializer))
        else:
            try:
                yield from self._put(settings, attempt, id, *_serialized_exactly(value))
            except Unsupported:
                raise
            except InvalidRequest as refused:
                # The limits of the sidecar can refuse a record, too.
                _warn_once(value, refused)
                yield from self._put_not_stored(settings, attempt, id)

    def add_to(self, settings: Settings, done: RunResult, until: float) -> Flow[RunResult]:
        """Give a replay the value of the first run."""
        if done.replayed:
            record = yield from _find(settings, done, until)
            code, body = (_NONE, b"") if record is None else self._parts_of(record, done.id)
            done.has_value = self._serializer is not None and code != _NOT_STORED
            done.value = self._loaded(code, body, done.id) if done.has_value else None
        return done

    def _put(
        self,
        settings: Settings,
        attempt: str,
        id: str,  # noqa: A002
        code: bytes,
        body: bytes = b"",
    ) -> Flow[None]:
        record = code[:1] + bytes([len(self._fingerprint)]) + self._fingerprint + code[1:] + body
        try:
            yield from _key_values.put(settings, PutResult(attempt, {result_key(id): record}, LIFETIME))
        except Unsupported:
            # The original AFT cannot forget the record, so a replay has no value there.
            if self._fingerprint:
                raise

    def _put_not_stored(self, settings: Settings, attempt: str, id: str) -> Flow[None]:  # noqa: A002
        try:
            yield from self._put(settings, attempt, id, _NOT_STORED)
        except InvalidRequest:
            # The function's own writes have filled the transaction.
            if self._fingerprint:
                raise

    def _parts_of(self, record: bytes, id: str) -> tuple[bytes, bytes]:  # noqa: A002
        """Check the fingerprint of a record. Gives the code of the format, and the serialized value."""
        code, body_at = record[:1], 2 + record[1]
        fingerprint, body = record[2:body_at], record[body_at:]
        if self._fingerprint and fingerprint and fingerprint != self._fingerprint:
            raise InvalidRequest("the id has taken effect with another fingerprint", id)
        return (code + body[:1], body[1:]) if code == _NONE else (code, body)

    def _loaded(self, code: bytes, body: bytes, id: str) -> Any:  # noqa: A002
        if code == _NONE:
            return None
        formats = {**_FORMATS, "auto": _TAGGED}
        stored = next((name for name, one in formats.items() if one.code == code), "unknown")
        # Loading a pickle runs code, so the caller has to ask for that.
        if stored != self._serializer and not (
            self._serializer == "auto" and stored in ("json", "bytes")
        ):
            raise InvalidRequest(
                f"the first run stored its value with serializer={stored!r}, not {self._serializer!r}",
                id,
            )
        try:
            return formats[stored].load(body)
        except Exception as error:
            why = f"the transaction has taken effect, and its value cannot be loaded: {quoted(error)}"
            raise AlreadyCommitted(why, id) from error


def _serialized(value: Any, serializer: str, chosen: Format | None = None) -> tuple[bytes, bytes]:
    """Give the code of the format and the serialized value, or raise ``InvalidRequest``."""
    chosen = chosen or _FORMATS[serializer]
    try:
        body = chosen.dump(value)
    except Exception as error:
        raise InvalidRequest(
            f"the function returned {type(value).__name__!r}, which serializer={serializer!r} "
            f"cannot store for replays: {shortened(str(error))}. Choose another serializer, or None "
            "to store nothing"
        ) from error
    if len(body) > RESULT_BYTES_MAX:
        raise InvalidRequest(
            f"the function returned a value of {len(body)} bytes, and at most {RESULT_BYTES_MAX} "
            "can be stored for replays: write it to a key, or choose serializer=None"
        )
    return chosen.code, body


def _serialized_exactly(value: Any) -> tuple[bytes, bytes]:
    """Serialize so that a replay gets an equal value. Prefers the formats that all clients read."""
    if type(value) is bytes:
        return _serialized(value, "bytes")
    try:
        return _serialized(value, "json")
    except InvalidRequest:
        return _serialized(value, "auto", _TAGGED)


def _warn_once(value: Any, refused: InvalidRequest) -> None:
    kind = type(value).__qualname__
    if kind not in _warned_of:
        _warned_of.add(kind)
        # Not `warnings.warn`: a filter can turn that into an error, which would abort the transaction.
        _telemetry.logger().warning("a replay will have no value: %s", refused.message)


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
