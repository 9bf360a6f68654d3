"""Translates the sidecar's error codes into exceptions."""

from __future__ import annotations

from aft._version import VERSION
from aft._wire import anna_pb2 as anna
from aft.errors import (
    AftError,
    Conflict,
    InvalidRequest,
    OutcomeUnknown,
    StoreUnavailable,
    TransactionAborted,
    Unsupported,
    UsedAfterCommit,
)

_EXCEPTIONS: dict[int, type[AftError]] = {
    anna.TIMEOUT: StoreUnavailable,
    anna.LATTICE: InvalidRequest,
    anna.NO_SERVERS: StoreUnavailable,
    anna.RETRY: TransactionAborted,
    anna.INVALID: InvalidRequest,
    anna.UNDECIDED: OutcomeUnknown,
    anna.CONFLICT: Conflict,
}

_MESSAGES: dict[int, str] = {
    anna.TIMEOUT: "the store did not answer in time",
    anna.LATTICE: "only last-writer-wins values can be written",
    anna.NO_SERVERS: "the store cannot be reached",
    anna.RETRY: "the transaction was aborted",
    anna.INVALID: "the sidecar cannot serve this request",
    anna.UNDECIDED: "the outcome is not known yet",
    anna.CONFLICT: "another transaction has changed a key that this one has read",
}

_DRAINING = "this sidecar is shutting down"
"""The refusal of a sidecar that drains begins with this text: see docs/calls.md."""

COMMITTED_ALREADY = "the transaction has committed already"
"""The refusal of a request whose id has taken effect begins with this text: see docs/calls.md."""


def exception_for(
    error: int,
    detail: str,
    id: str | None,  # noqa: A002
    attempt: str | None = None,
) -> AftError:
    """Make the exception for an error code. ``detail`` is the sidecar's own message, or empty."""
    if error not in anna.AnnaError.values():
        why = f"the sidecar answered with unknown error code {error}, so it is newer than this client"
        return Unsupported(f"{why} ({VERSION}): update the client. {detail}".rstrip(), id)
    if error == anna.INVALID and detail.startswith(COMMITTED_ALREADY):
        return UsedAfterCommit(COMMITTED_ALREADY, id)
    kind = _EXCEPTIONS.get(error, InvalidRequest)
    message = detail or _MESSAGES.get(error) or f"the sidecar answered with the error code {error}"
    made = OutcomeUnknown(message, id, attempt) if kind is OutcomeUnknown else kind(message, id)
    if error == anna.TIMEOUT:
        made.code = "STORE_TIMEOUT"
    made.is_restart = error == anna.NO_SERVERS and detail.startswith(_DRAINING)
    return made
