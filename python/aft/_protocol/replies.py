"""What a reply means: its values, and its failure or its absence as an exception."""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Any, Protocol

from aft._protocol.flow import Reply, Request
from aft._version import VERSION
from aft._wire import v1_pb2 as v1
from aft.codecs import BYTES, Codec, decoded
from aft.errors import (
    AccessDenied,
    AftError,
    Conflict,
    DuplicateStep,
    IdReused,
    InvalidRequest,
    InvalidToken,
    LockHeld,
    LockLost,
    OutcomeUnknown,
    OutOfRange,
    ParallelWrites,
    SidecarAway,
    SidecarUnavailable,
    StoreUnavailable,
    TokenExpired,
    TransactionAborted,
    UnexpectedValue,
    Unsupported,
    UsedAfterCommit,
    about_key,
    quoted,
)
from aft.ids import id_of_attempt
from aft.tokens import session_of_commit

_EXCEPTIONS: dict[str, type[AftError]] = {
    "ABORTED": TransactionAborted,
    "CONFLICT": Conflict,
    "STORE_TIMEOUT": StoreUnavailable,
    "STORE_UNAVAILABLE": StoreUnavailable,
    "SIDECAR_UNAVAILABLE": StoreUnavailable,
    "OVERLOADED": StoreUnavailable,
    "PRECONDITION_FAILED": UnexpectedValue,
    "LOCK_HELD": LockHeld,
    "LOCK_LOST": LockLost,
    "INVALID": InvalidRequest,
    "TOO_LARGE": InvalidRequest,
    "ID_REUSED": IdReused,
    "UNSUPPORTED": Unsupported,
    "UNAUTHENTICATED": AccessDenied,
    "FORBIDDEN": AccessDenied,
    "WRONG_NODE": TransactionAborted,
    "INTERNAL": AftError,
}

_OF_NAMED_STEPS: dict[tuple[str, str], type[AftError]] = {
    ("CONFLICT", "parallel_writes"): ParallelWrites,
    ("CONFLICT", "duplicate_step"): DuplicateStep,
    ("INVALID", "token_expired"): TokenExpired,
    ("INVALID", "token"): InvalidToken,
    ("INVALID", "foreign_token"): InvalidToken,
}
"""Classes by code and reason. Other calls keep the base classes, whose names state machines match."""

_HINTS = {
    "duplicate_step": "give parallel steps different names; if one step ran twice, run all steps again",
    "message_lost": "go on with the next message",
    "token_expired": TokenExpired.hint,
}
"""Hints by reason."""


class HasEntries(Protocol):
    """The result of a step, or a state of a watch."""

    @property
    def entries(self) -> Iterable[v1.Entry]: ...


def error_of(
    reply: Reply,
    id: str | None,  # noqa: A002
    attempt: str | None = None,
    is_named: bool = False,
) -> AftError:
    """Make the exception for the failure in a reply. ``is_named``: a named step has got the reply."""
    failure = reply.error
    why = failure.detail
    if failure.key and quoted(failure.key)[1:-1] not in why:
        why = f"{why} (key {quoted(failure.key)})"
    error: AftError
    if failure.code in ("OUTCOME_UNKNOWN", "DEADLINE_EXCEEDED"):
        error = OutcomeUnknown(why, id, attempt)
    elif failure.code == "ALREADY_COMMITTED":
        error = UsedAfterCommit(why, id, session_of_commit(reply.token))
    elif (failure.code, failure.reason) == ("PRECONDITION_FAILED", "out_of_range"):
        error = OutOfRange(why, id)
    elif is_named and (failure.code, failure.reason) in _OF_NAMED_STEPS:
        error = _OF_NAMED_STEPS[failure.code, failure.reason](why, id)
    else:
        error = _plain_error(failure.code, why, id)
    error.reason, error.key = failure.reason, failure.key or None
    error.is_restart = failure.code == "SIDECAR_UNAVAILABLE"
    if failure.reason == "parallel_writes":
        cure = (
            "write the key in one function, even if all would write the same value, "
            "or use txn.add and do not read the key"
        )
        error.hint = f"nothing took effect: {cure if failure.key else 'correct the functions'}"
    elif failure.reason in _HINTS:
        error.hint = _HINTS[failure.reason]
    elif failure.HasField("culprit") and isinstance(error, TransactionAborted):
        error.hint = "nothing took effect: run all functions again under the same id, as run_dag does"
    if failure.HasField("culprit"):
        error.step = failure.culprit.name or None
        error._culprit = failure.culprit.call
    if failure.HasField("retry"):
        error._advice = failure.retry.pause_ms / 1000, failure.retry.wait_ms / 1000
    return error


def as_of_named_steps(conflict: Conflict) -> AftError:
    """Give a conflict among named steps the class that `finish` raises. Calls of a plan have numbers."""
    kind = _OF_NAMED_STEPS.get(("CONFLICT", conflict.reason))
    if kind is None or not conflict.step or conflict._culprit:
        return conflict
    named = kind(conflict.message, conflict.id)
    vars(named).update(vars(conflict))
    return named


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


def leaves_attempt(request: Request) -> bool:
    """Whether a request may leave an attempt running whose name only its reply tells."""
    begins = request.HasField("begin") or request.HasField("resume")
    return begins and not request.HasField("commit")


def undo(request: Request, reply: Reply) -> Request | None:
    """Make the request that aborts what a request has begun, for a caller that was interrupted."""
    if leaves_attempt(request) and reply.state == v1.STATE_RUNNING and reply.attempt:
        return Request(attempt=reply.attempt, abort=v1.Mark(), keep_open=request.HasField("resume"))
    return None


def values_of(result: HasEntries, codec: Codec[Any] = BYTES) -> dict[str, Any]:
    """Give the values that a get has read, by key."""
    found: dict[str, Any] = {}
    for entry in result.entries:
        key, value = entry.key, entry.value
        if entry.lattice:
            raise _other_lattice(key)
        if value or entry.HasField("value"):
            found[key] = value if codec is BYTES else decoded(codec, key, value)
        else:
            found[key] = None
    return found


def _other_lattice(key: str) -> InvalidRequest:
    why = f"the key {quoted(key)} holds a lattice value other than last-writer-wins"
    return about_key(InvalidRequest(why), key)


def decoded_values(found: dict[str, bytes | None], codec: Codec[Any]) -> dict[str, Any]:
    """Give the values of keys' bytes."""
    if codec is BYTES:
        return found
    return {key: None if data is None else decoded(codec, key, data) for key, data in found.items()}


def value_in(reply: Reply, id: str | None = None, attempt: str | None = None) -> bytes | None:  # noqa: A002
    """Give the value in the reply to a get of one key, or raise the failure of the reply."""
    if reply.HasField("error"):
        raise error_of(reply, id, attempt)
    entry = reply.results[0].entries[0]
    if entry.lattice:
        raise _other_lattice(entry.key)
    return entry.value if entry.HasField("value") else None


def ttl_of(entry: v1.Entry, now_s: float) -> float | None:
    """Give the rest of an entry's lifetime, in seconds."""
    if not entry.HasField("value"):
        return None
    return max(entry.expires_ms / 1000 - now_s, 0.0) if entry.expires_ms else math.inf
