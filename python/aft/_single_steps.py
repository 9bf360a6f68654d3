"""The get and the put of the original AFT, for `AftIpcClient`: they carry Anna's lattice values."""

from __future__ import annotations

import enum
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import ClassVar, TypeAlias

from google.protobuf.message import DecodeError

from aft import _telemetry
from aft._protocol.arguments import TRANSACTION_ID
from aft._protocol.replies import error_of
from aft._protocol.sidecar import Bounds, too_large
from aft._version import VERSION
from aft._wire import aft_pb2 as wire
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
    about_key,
    quoted,
)
from aft.ids import AttemptId, id_of_attempt

LatticeValue: TypeAlias = tuple[anna.LatticeType, bytes]
"""A lattice type, and a serialized value of that type."""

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
"""The refusal of a sidecar that drains begins with this text."""


_COMMITTED_ALREADY = "the transaction has committed already"
"""The refusal of a request whose id has taken effect begins with this text."""


class Status(enum.Enum):
    """The state of a transaction."""

    RUNNING = wire.RUNNING
    COMMITTED = wire.COMMITTED
    ABORTED = wire.ABORTED


@dataclass(frozen=True)
class Tag:
    """A transaction, as the original client describes it."""

    id: str
    status: Status
    address: str = ""
    error: int = anna.NO_ERROR
    detail: str = ""
    token: bytes = b""
    """Names the commit to other nodes. Empty if the transaction has not committed or wrote nothing."""


@dataclass(frozen=True)
class Item:
    """One key of an answer to get or put."""

    timestamp: int = 0
    value: bytes | None = None
    error: int = anna.NO_ERROR


@dataclass(frozen=True)
class Items:
    """The answer to get and put."""

    by_key: Mapping[str, Item]
    error: int = anna.NO_ERROR
    detail: str = ""
    token: bytes = b""
    """Names the commit of a put without a transaction. Empty in all other answers."""


@dataclass(eq=False, repr=False)
class KeyRequest:
    """A get or a put, in an attempt or without a transaction."""

    attempt: str | None

    frame_kind: ClassVar[int]
    """The number of the request's kind on the socket ``call``."""

    def encode(self, limits: Bounds | None) -> bytes:
        """Encode the request. Raises ``InvalidRequest`` if the sidecar would not read it."""
        request = self._message()
        if self.attempt is None:
            request.traceparent = _telemetry.traceparent()
        else:
            request.tuples.add(key=TRANSACTION_ID, payload=self.attempt.encode())
        message = request.SerializeToString()
        if limits is not None and len(message) > limits.message_bytes_max:
            raise error_of(too_large(len(message), limits), transaction_id_of(self.attempt))
        return message

    def decode(self, frame: bytes) -> Items:
        """Decode the answer."""
        response = anna.KeyResponse.FromString(frame)
        by_key = {tuple_.key: self._item(tuple_) for tuple_ in response.tuples}
        return Items(by_key, response.error, response.detail, response.token)

    def _message(self) -> anna.KeyRequest:
        raise NotImplementedError

    def _item(self, tuple_: anna.KeyTuple) -> Item:
        return Item() if tuple_.error == anna.KEY_DNE else Item(error=tuple_.error)


@dataclass(eq=False, repr=False)
class Get(KeyRequest):
    """Read keys."""

    keys: Sequence[str]

    frame_kind = 2

    def _message(self) -> anna.KeyRequest:
        return anna.KeyRequest(type=anna.GET, tuples=[anna.KeyTuple(key=key) for key in self.keys])

    def _item(self, tuple_: anna.KeyTuple) -> Item:
        if tuple_.error != anna.NO_ERROR or tuple_.lattice_type == anna.NONE:
            return super()._item(tuple_)
        if tuple_.lattice_type != anna.LWW:
            return Item(error=anna.LATTICE)
        try:
            value = anna.LWWValue.FromString(tuple_.payload)
        except DecodeError:
            return Item(error=anna.LATTICE)
        return Item(value.timestamp, value.value)


@dataclass(eq=False, repr=False)
class Put(KeyRequest):
    """Write keys."""

    writes: Mapping[str, LatticeValue]

    frame_kind = 3

    def _message(self) -> anna.KeyRequest:
        request = anna.KeyRequest(type=anna.PUT)
        for key, (lattice, payload) in self.writes.items():
            request.tuples.add(key=key, lattice_type=lattice, payload=payload)
        return request


def last_writer_wins(value: bytes, timestamp: int = 0) -> LatticeValue:
    """Make a last-writer-wins lattice value. The sidecar sets the timestamp at the commit."""
    return anna.LWW, anna.LWWValue(timestamp=timestamp, value=value).SerializeToString()


def transaction_id_of(attempt: str | None) -> str | None:
    """Give the transaction id of an attempt, if it is known."""
    if attempt is None:
        return None
    return attempt.transaction_id if isinstance(attempt, AttemptId) else id_of_attempt(attempt)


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
    if error == anna.INVALID and detail.startswith(_COMMITTED_ALREADY):
        return UsedAfterCommit(_COMMITTED_ALREADY, id)
    kind = _EXCEPTIONS.get(error, InvalidRequest)
    message = detail or _MESSAGES.get(error) or f"the sidecar answered with the error code {error}"
    made = OutcomeUnknown(message, id, attempt) if kind is OutcomeUnknown else kind(message, id)
    if error == anna.TIMEOUT:
        made.code = "STORE_TIMEOUT"
    if error == anna.NO_SERVERS and detail.startswith(_DRAINING):
        made.code, made.reason, made.is_restart = "SIDECAR_UNAVAILABLE", "draining", True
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
