"""The batched request: what its parts may hold, and what the failures in its replies mean.

A *flow* is a generator without input or output. It yields *effects*, and receives their results:

- a request and the longest wait for its reply, in seconds: the result is the reply;
- a number of seconds: a pause;
- a function of the user: the result is what the function returns or raises.

The blocking client, the asyncio client and the in-memory sidecar run the same flows.

Flows cost more time than a request to a local sidecar. So a client sends the usual requests of a
transaction itself, and starts a flow only for an answer that is no plain success.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Generator, Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime, timezone
from typing import Any, TypeAlias, TypeVar

from aft._encoding import Sendable
from aft._process import pid
from aft._wire import v1_pb2 as v1
from aft.codecs import BYTES, Codec, Value, decoded, encoded
from aft.errors import (
    AccessDenied,
    AftError,
    Conflict,
    IdReused,
    InvalidRequest,
    OutcomeUnknown,
    SidecarAway,
    SidecarUnavailable,
    StoreUnavailable,
    TransactionAborted,
    UnexpectedValue,
    Unsupported,
    UsedAfterCommit,
    WrongType,
    about_key,
    quoted,
)
from aft.ids import id_of_attempt, new_id, sha256
from aft.policy import Isolation, Level
from aft.tokens import session_of_commit

T = TypeVar("T")

VERSION = "0.4.0"
"""The version of this package. A test compares it with pyproject.toml."""

Request: TypeAlias = v1.TransactRequest
Reply: TypeAlias = v1.TransactResponse
Effect: TypeAlias = tuple[Sendable, float] | float | Callable[[], Any]
Flow: TypeAlias = Generator[Effect, Any, T]
Answer: TypeAlias = Reply | BaseException
"""What came of a request that was sent without a flow."""
Lifetime: TypeAlias = Mapping[str, Any]
"""The fields of a change that say how long its key keeps the value."""

UNLIMITED: Lifetime = {}
DELETION: Lifetime = {"deletes": True}

TTL_MAX_S = 100 * 365 * 86_400
"""The longest time to live that the sidecar accepts, in seconds: 100 years."""


EXPIRES_MAX_MS = ((1 << 63) - 1) // 1_000_000
"""The latest time that the sidecar accepts, in milliseconds since the Unix epoch."""


UNKNOWN_EXPIRY = (1 << 64) - 1
"""The adapter gives this ``expires_ms`` for a sidecar that does not tell the lifetimes of keys."""

CHECKED_BYTES_MIN = 1 << 20
"""Smaller writes are sent without a look at the limits: the sidecar takes them, or answers why not."""

ASKED_BYTES_MIN = 8 << 20
"""Before writes of this size, a client that does not know the limits asks for them."""

BUFFER_BYTES_MAX = 1 << 20
"""The most bytes of keys and values that wait for a request."""

BUFFER_KEYS_MAX = 1000
"""The most writes that wait for a request."""

WRITE_BYTES = 256
"""What a write may count against the sidecar's limits beyond its key and its value."""

SILENCE_MAX_S = 0.25
"""A get or a put makes a request if the sidecar has heard nothing of the attempt for so long."""

OPERATION_BYTES_MAX = 1024

NEXT_ID_S = 20.0
"""How long the client keeps an id that the sidecar has handed out. The sidecar keeps it for 30 s."""

TRANSACTION_ID = "TRANSACTION_ID"
"""The key of the tuple that carries the attempt id. Users cannot use this key."""


RESERVED = "_aft."
"""All reserved prefixes begin with this text. Other keys that begin so belong to the user."""

PREFIXES = tuple(
    f"{RESERVED}{purpose}/"
    for purpose in ("acknowledged", "cloudburst", "groups", "messages", "results", "types")
)
"""The reserved prefixes, also those of the HTTP port and of the adapter for Cloudburst."""


_EXCEPTIONS: dict[str, type[AftError]] = {
    "ABORTED": TransactionAborted,
    "CONFLICT": Conflict,
    "STORE_TIMEOUT": StoreUnavailable,
    "STORE_UNAVAILABLE": StoreUnavailable,
    "SIDECAR_UNAVAILABLE": StoreUnavailable,
    "OVERLOADED": StoreUnavailable,
    "PRECONDITION_FAILED": UnexpectedValue,
    "INVALID": InvalidRequest,
    "TOO_LARGE": InvalidRequest,
    "ID_REUSED": IdReused,
    "UNSUPPORTED": Unsupported,
    "UNAUTHENTICATED": AccessDenied,
    "FORBIDDEN": AccessDenied,
    "WRONG_NODE": TransactionAborted,
    "INTERNAL": AftError,
}


@dataclass(frozen=True)
class SidecarInfo:
    """What a sidecar and its store can do. A field is ``None`` if the sidecar is too old to say it."""

    version: str | None
    """The sidecar's version, such as ``"0.1.0"``. A sidecar without one cannot delete keys."""

    isolation: Isolation
    """The strongest isolation that both the store and this client support."""

    scans: bool
    """Whether the sidecar can list keys."""

    value_bytes_max: int | None
    """The largest value, in bytes."""

    message_bytes_max: int | None
    """The largest request, in bytes."""

    keys_max: int | None
    """The most keys in one request."""


class ShieldedError(Exception):
    """Holds a ``StopIteration`` or ``GeneratorExit`` of the user's function.

    A flow is a generator, so Python would take the bare exception for the end of the flow.
    """

    def __init__(self, error: BaseException) -> None:
        super().__init__(error)
        self.error = error


def shielded(function: Callable[[], Any]) -> Any:
    """Call a function of the user inside a flow."""
    try:
        return function()
    except (StopIteration, GeneratorExit) as error:
        raise ShieldedError(error) from None


class NeedsId(Exception):
    """A write without an id was not sent, because its way to the sidecar can lose it unnoticed.

    When a sidecar ends, only the socket ``call`` shows whether the sidecar has read the last request.
    """


class Bounds:
    """The limits that a sidecar has told, as plain attributes: each request looks at some."""

    def __init__(self, limits: v1.LimitsResponse) -> None:
        self.isolation = limits.isolation
        self.reads_newest = limits.reads_newest
        self.silence_s = min(limits.idle_ms / 16_000 or SILENCE_MAX_S, SILENCE_MAX_S)
        self.keys_max = limits.keys_max
        self.value_bytes_max = limits.value_bytes_max
        self.message_bytes_max = limits.message_bytes_max
        self.transaction_keys_max = limits.transaction_keys_max
        self.transaction_bytes_max = limits.transaction_bytes_max
        #: The most writes that wait in a client, and their most bytes. They fill half of a request.
        self.buffer_keys_max = min(BUFFER_KEYS_MAX, limits.keys_max // 2)
        self.buffer_bytes_max = min(BUFFER_BYTES_MAX, limits.message_bytes_max // 2)
        keys = min(self.buffer_keys_max, self.transaction_keys_max - 1)
        #: The writes of a transaction reach no limit while they count this many bytes or fewer.
        self.harmless_bytes = min(
            keys * WRITE_BYTES, self.buffer_bytes_max, self.value_bytes_max, self.transaction_bytes_max
        )


class Sidecar:
    """What a client knows of its sidecar. Each transport is one."""

    is_local = False
    """Whether all requests reach one node, until that node restarts."""

    limits: Bounds | None = None
    """The limits, once the sidecar has taken a batched request. Only then the client buffers writes."""

    def __init__(self) -> None:
        #: Ids that the sidecar has handed out, each with its process and its time. No lock is needed.
        self._next_ids: list[tuple[str, int, float]] = []

    @property
    def address(self) -> str:
        """Names the sidecar: clients with equal addresses can share a transaction."""
        raise NotImplementedError

    def keep_id(self, id: str) -> None:  # noqa: A002
        """Keep the ``next_id`` of a reply."""
        if id:
            self._next_ids.append((id, pid(), time.time()))

    def take_id(self) -> str:
        """Give a new transaction id. One that the sidecar has handed out saves a look at the store."""
        try:
            id, owner, at_s = self._next_ids.pop()  # noqa: A001
        except IndexError:
            return new_id()
        # Each copy of a process has the list. The wall clock also runs while a snapshot waits.
        if owner == pid() and time.time() - at_s < NEXT_ID_S:
            return id
        self._next_ids.clear()
        return new_id()


def info_of(limits: v1.LimitsResponse) -> SidecarInfo:
    """Give the limits as users see them."""
    # A newer sidecar may know a stronger level.
    level = Level(min(limits.isolation, max(Level)))
    sizes = (limits.value_bytes_max or None, limits.message_bytes_max or None, limits.keys_max or None)
    return SidecarInfo(limits.version or None, level.isolation, limits.scans, *sizes)


def error_of(reply: Reply, id: str | None, attempt: str | None = None) -> AftError:  # noqa: A002
    """Make the exception for the failure in a reply."""
    failure = reply.error
    why = failure.detail
    if failure.key and quoted(failure.key)[1:-1] not in why:
        why = f"{why} (key {quoted(failure.key)})"
    error: AftError
    if failure.code in ("OUTCOME_UNKNOWN", "DEADLINE_EXCEEDED"):
        error = OutcomeUnknown(why, id, attempt)
    elif failure.code == "ALREADY_COMMITTED":
        error = UsedAfterCommit(why, id, session_of_commit(reply.token))
    else:
        error = _plain_error(failure.code, why, id)
    error.reason, error.key = failure.reason, failure.key or None
    error.is_restart = failure.code == "SIDECAR_UNAVAILABLE"
    return error


def _plain_error(code: str, why: str, id: str | None) -> AftError:  # noqa: A002
    if code not in _EXCEPTIONS:
        newer = f"the sidecar answered with unknown error code {code}, so it is newer than this client"
        return Unsupported(f"{newer} ({VERSION}): update the client. {why}".rstrip(), id)
    error = _EXCEPTIONS[code](why, id)
    if code not in ("TOO_LARGE", "WRONG_NODE"):
        error.code = code
    return error


def refusal(code: str, reason: str, detail: str, key: str = "") -> Reply:
    """Make the reply to a request that has not reached the sidecar's transactions."""
    return Reply(error=v1.Failure(code=code, reason=reason, detail=detail, key=key))


def too_large(size: int, limits: Bounds) -> Reply:
    """Refuse a request above ``message_bytes_max``. The sidecar might close the connection instead."""
    why = f"the request has {size} bytes or more, at most {limits.message_bytes_max} are allowed"
    return refusal(
        "TOO_LARGE", "message_too_large", f"{why} (message-bytes-max): send fewer keys at once"
    )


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


def check_sizes(sidecar: Sidecar, values: Mapping[str, Value], size: int, within_s: float) -> Flow[None]:
    """Refuse large writes above the sidecar's limits before a request copies them."""
    if sidecar.limits is None and size >= ASKED_BYTES_MIN:
        try:
            yield Request(wants_limits=True), within_s
        except SidecarAway:
            return
    if (limits := sidecar.limits) is None:
        return
    for key, value in values.items():
        if (value_bytes := memoryview(value).nbytes) > limits.value_bytes_max:
            why = f"the value has {value_bytes} bytes, at most {limits.value_bytes_max} are allowed"
            raise error_of(
                refusal("TOO_LARGE", "value_too_large", f"{why} (value-bytes-max)", key), None
            )
    if size > limits.message_bytes_max:
        raise error_of(too_large(size, limits), None)


def is_anonymous_write(request: Request) -> bool:
    """Whether a request commits without an id, so that it must not be sent twice."""
    is_alone = not request.attempt and not request.HasField("begin")
    return is_alone and any(step.HasField("put") for step in request.steps)


def unanswered(error: SidecarUnavailable, request: Request) -> SidecarUnavailable:
    """Give the error for a request without a reply: ``SidecarAway`` if nothing took effect."""
    error.id = request.once.id or id_of_attempt(request.attempt) or None
    end = request.WhichOneof("end")
    can_decide = end in ("commit", "abort") or (end == "outcome" and not request.outcome.keep_open)
    return error if error.sent and (can_decide or is_anonymous_write(request)) else away(error)


def away(error: SidecarUnavailable) -> SidecarAway:
    """Say of a request without a reply that nothing took effect."""
    made = SidecarAway(error.message, error.id, error.sent)
    made.hint, made.is_restart, made.__cause__ = error.hint, error.is_restart, error.__cause__
    return made


def undo(request: Request, reply: Reply) -> Request | None:
    """Make the request that aborts what a request has begun, for a caller that was interrupted."""
    if request.HasField("begin") and reply.state == v1.STATE_RUNNING and reply.attempt:
        return Request(attempt=reply.attempt, abort=v1.Mark())
    return None


def values_of(result: v1.StepResult, codec: Codec[Any] = BYTES) -> dict[str, Any]:
    """Give the values that a get has read, by key."""
    found: dict[str, Any] = {}
    for entry in result.entries:
        key, value = entry.key, entry.value
        if entry.lattice:
            why = f"the key {quoted(key)} holds a lattice value other than last-writer-wins"
            raise about_key(InvalidRequest(why), key)
        if value or entry.HasField("value"):
            found[key] = value if codec is BYTES else decoded(codec, key, value)
        else:
            found[key] = None
    return found


def decoded_values(found: dict[str, bytes | None], codec: Codec[Any]) -> dict[str, Any]:
    """Give the values of keys' bytes."""
    if codec is BYTES:
        return found
    return {key: None if data is None else decoded(codec, key, data) for key, data in found.items()}


def value_in(reply: Reply, id: str | None = None, attempt: str | None = None) -> bytes | None:  # noqa: A002
    """Give the value in the reply to a get of one key, or raise the failure of the reply."""
    if reply.HasField("error"):
        raise error_of(reply, id, attempt)
    value: bytes | None = values_of(reply.results[0]).popitem()[1]
    return value


def ttl_of(entry: v1.Entry, now_s: float) -> float | None:
    """Give the rest of an entry's lifetime, in seconds."""
    if not entry.HasField("value"):
        return None
    if entry.expires_ms == UNKNOWN_EXPIRY:
        raise Unsupported(f"the sidecar is too old to tell the lifetime of a key [client {VERSION}]")
    return max(entry.expires_ms / 1000 - now_s, 0.0) if entry.expires_ms else math.inf


def bytes_of(codec: Codec[Any], key: str, value: Any) -> bytes:
    """Check a write, and give its bytes. The caller may change its own buffer afterwards."""
    return bytes(encoded(codec, checked_key(key), value))


def lifetime_of(ttl: float | None, expires_at: datetime | None, keep_ttl: bool = False) -> Lifetime:
    """Check the options of a write, and make its lifetime."""
    if keep_ttl:
        return {**lifetime_of(ttl, expires_at), "keep_ttl": True}
    if ttl is None:
        return UNLIMITED if expires_at is None else {"expires_ms": _checked_time(expires_at)}
    if expires_at is not None:
        raise InvalidRequest("a write takes ttl or expires_at, not both")
    if isinstance(ttl, bool) or not isinstance(ttl, (int, float)):
        raise WrongType(f"ttl must be a number of seconds, not {type(ttl).__name__}")
    # Written so that NaN is refused, too.
    if not 0 < ttl <= TTL_MAX_S:
        raise InvalidRequest(f"ttl is {ttl:g} s, and must be more than 0 s and at most 100 years")
    return {"ttl_ms": math.ceil(ttl * 1000)}


def _checked_time(expires_at: datetime) -> int:
    if not isinstance(expires_at, datetime):
        raise WrongType(f"expires_at must be a datetime, not {type(expires_at).__name__}")
    if expires_at.tzinfo is None:
        raise InvalidRequest(
            "expires_at has no time zone: machines with other time zones would read another time from it"
        )
    milliseconds = math.ceil(expires_at.astimezone(timezone.utc).timestamp() * 1000)
    if not 0 < milliseconds <= EXPIRES_MAX_MS:
        raise InvalidRequest(f"expires_at is {expires_at}, and must be between the years 1970 and 2262")
    return milliseconds


def checked_amount(by: int) -> int:
    """Return the amount of an increment, or raise."""
    if isinstance(by, bool) or not isinstance(by, int):
        raise WrongType(f"by must be an int, not {type(by).__name__}")
    return by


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
