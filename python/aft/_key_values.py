"""Reads and writes keys, in an attempt or without a transaction."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from aft import _flows
from aft._attempt_id import transaction_id_of
from aft._effects import Flow, NeedsTransaction, ask
from aft._error_codes import exception_for
from aft._flows import Settings
from aft._isolation import Level
from aft._lifetime import DELETION, UNLIMITED, Lifetime
from aft._requests import TRANSACTION_ID, Get, Items, Put, Tag, Value
from aft._reserved_keys import is_reserved
from aft._restarts import is_restart, outlasting
from aft._wire import anna_pb2 as anna
from aft.codecs import BYTES, Codec, decoded, encoded
from aft.errors import InvalidRequest, RetryableError, TransactionAborted, WrongType, about_key, quoted


def read(
    settings: Settings,
    attempt: str | None,
    keys: Iterable[str],
    isolation: Level = Level.READ_ATOMIC,
    codec: Codec[Any] = BYTES,
) -> Flow[dict[str, Any]]:
    """Read a user's keys, without a transaction if ``attempt`` is ``None``."""
    found = yield from read_any(settings, attempt, distinct_keys(keys), isolation)
    if codec is BYTES:
        return found
    return {key: None if data is None else decoded(codec, key, data) for key, data in found.items()}


def read_any(
    settings: Settings, attempt: str | None, keys: list[str], isolation: Level = Level.READ_ATOMIC
) -> Flow[dict[str, bytes | None]]:
    """Read keys, also reserved ones."""
    if not keys:
        return {}
    items = yield from get(settings, Get(attempt, keys, isolation))
    raise_if_failed(items, keys, attempt)
    return {key: items.by_key[key].value for key in keys}


def get(settings: Settings, request: Get) -> Flow[Items]:
    """Send a get. Without an attempt, the get waits for a sidecar that restarts."""
    if request.attempt is None:
        return outlasting(settings, lambda: ask(request, settings.deadline_s))
    return ask(request, settings.deadline_s)


def write(
    settings: Settings,
    attempt: str | None,
    writes: Mapping[str, Any],
    lifetime: Lifetime = UNLIMITED,
    codec: Codec[Any] = BYTES,
) -> Flow[None]:
    """Write a user's keys, and commit at once if ``attempt`` is ``None``."""
    checked_writes = {checked_key(key): encoded(codec, key, writes[key]) for key in writes}
    yield from write_any(settings, attempt, checked_writes, lifetime)


def delete(settings: Settings, keys: Iterable[str]) -> Flow[None]:
    """Delete a user's keys without a transaction."""
    yield from write(settings, None, dict.fromkeys(distinct_keys(keys), b""), DELETION)


def write_any(
    settings: Settings,
    attempt: str | None,
    writes: Mapping[str, Value],
    lifetime: Lifetime = UNLIMITED,
) -> Flow[None]:
    """Write keys, also reserved ones."""
    if writes:
        yield from put(settings, Put(attempt, writes, lifetime))


def put(settings: Settings, request: Put) -> Flow[None]:
    """Send a put, and raise if it fails. Without an attempt, the put waits for a restart."""
    if request.attempt is None and request.is_merge:
        return outlasting(settings, lambda: _put(settings, request))
    return _autocommit(settings, request) if request.attempt is None else _put(settings, request)


def _autocommit(settings: Settings, request: Put) -> Flow[None]:
    """Write in one round trip if that is safe, or else in a transaction, whose id takes effect once."""
    until = settings.clock() + settings.restart_deadline_s
    try:
        return (yield from _put(settings, request))
    except NeedsTransaction:
        pass
    except RetryableError as error:
        if not error.is_restart:
            raise

    def commit_write(tag: Tag) -> Flow[tuple[None, None]]:
        yield from _put(settings, replace(request, attempt=tag.id))
        commit_until = max(until, settings.clock() + settings.commit_deadline_s)
        yield from _flows.commit(settings, tag.id, until=commit_until)
        return None, None

    yield from _flows.run(
        settings, settings.policy, None, (), until, Level.READ_ATOMIC, commit_write, _is_lost_attempt
    )


def _is_lost_attempt(error: BaseException) -> bool:
    """Whether an error comes from a restart. The next sidecar does not know the attempts of the last."""
    return is_restart(error) or isinstance(error, TransactionAborted)


def _put(settings: Settings, request: Put) -> Flow[None]:
    items = yield from ask(request, settings.deadline_s)
    raise_if_failed(items, list(request.writes), request.attempt)
    settings.session.add(items.token)


def raise_if_failed(items: Items, wanted: Iterable[str], attempt: str | None) -> None:
    """Raise if the answer has an error for one of the wanted keys, or lacks the key."""
    transaction_id = transaction_id_of(attempt)
    for key in wanted:
        item = items.by_key.get(key)
        error = items.error if item is None or item.error == anna.NO_ERROR else item.error
        if item is None and error == anna.NO_ERROR:
            raise exception_for(
                anna.TIMEOUT, f"the answer leaves out the key {quoted(key)}", transaction_id
            )
        if error != anna.NO_ERROR:
            detail = items.detail and f"{items.detail} (key {quoted(key)})"
            raise about_key(exception_for(error, detail, transaction_id, attempt), key)


def distinct_keys(keys: Iterable[str]) -> list[str]:
    """Check a user's keys, and leave out repeated ones."""
    if isinstance(keys, str):
        # Its letters would be taken for keys.
        raise WrongType(f"keys must be a list of keys, not the one key {quoted(keys)}")
    return list(dict.fromkeys(map(checked_key, keys)))


def checked_key(key: str) -> str:
    """Return a key, or raise if users cannot use it."""
    checked_text(key, "a key")
    if key in {"", TRANSACTION_ID}:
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
