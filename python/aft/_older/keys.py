"""Reads, writes and lists keys in single steps, and makes exceptions of their refusals."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TypeVar

from aft._older import steps
from aft._older.kinds import Stepwise
from aft._older.steps import Item, Items, Put, SingleStep, transaction_id_of
from aft._protocol.arguments import Lifetime
from aft._protocol.replies import away
from aft._version import VERSION
from aft._wire import anna_pb2 as anna
from aft.errors import (
    AftError,
    Conflict,
    InvalidRequest,
    OutcomeUnknown,
    SidecarUnavailable,
    StoreUnavailable,
    TransactionAborted,
    Unsupported,
    UsedAfterCommit,
    about_key,
    quoted,
)
from aft.ids import (
    AttemptId,
)
from aft.policy import Level

R = TypeVar("R")

PAGE_KEYS = 1000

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
"""The refusal of a sidecar that drains begins with this text: see docs/api.md."""


COMMITTED_ALREADY = "the transaction has committed already"
"""The refusal of a request whose id has taken effect begins with this text: see docs/api.md."""


_NOT_CONFIRMED = "the outcome is not known yet"
"""The answer about an outcome that the store has not told begins with this text."""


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
    if error == anna.NO_SERVERS and detail.startswith(_DRAINING):
        made.code, made.reason, made.is_restart = "SIDECAR_UNAVAILABLE", "draining", True
    if error == anna.UNDECIDED and detail.startswith(_NOT_CONFIRMED):
        made.reason = "undecided"
    return made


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
            raise about_key(exception_for(error, items.detail, transaction_id, attempt), key)


class Keys:
    """Reads, writes and lists keys in an attempt, or without a transaction."""

    def __init__(self, sidecar: Stepwise, within_s: float) -> None:
        self.sidecar = sidecar
        self.attempt: AttemptId | None = None
        self.level = Level.READ_ATOMIC
        self.within_s = within_s

    def ask(self, step: SingleStep[R]) -> R:
        """Send a step. Raises ``SidecarAway`` if there is no answer, and nothing took effect."""
        try:
            return self.sidecar.ask(step, self.within_s)
        except SidecarUnavailable as error:
            if error.sent and step.can_take_effect:
                raise
            raise away(error) from error.__cause__

    def get(self, keys: Sequence[str]) -> Mapping[str, Item]:
        """Read keys."""
        if not keys:
            return {}
        items = self.ask(steps.Get(self.attempt, keys, self.level))
        raise_if_failed(items, keys, self.attempt)
        return items.by_key

    def value(self, key: str) -> bytes | None:
        """Read one key."""
        return self.get([key])[key].value

    def put(self, writes: Mapping[str, bytes], lifetime: Lifetime, kind: type[Put] = Put) -> bytes:
        """Write keys. Returns the token of the commit, if there is no attempt."""
        items = self.ask(kind(self.attempt, writes, lifetime))
        raise_if_failed(items, writes, self.attempt)
        return items.token

    def scan(self, prefix: str, after: str, limit: int, values: bool = False) -> steps.Page:
        """List one page, also of reserved keys."""
        page = self.ask(steps.Scan(self.attempt, prefix, after, limit, values))
        if page.error != anna.NO_ERROR:
            raise exception_for(page.error, page.detail, transaction_id_of(self.attempt), self.attempt)
        return page
