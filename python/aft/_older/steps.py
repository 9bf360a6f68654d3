"""The single steps of the original AFT and of older sidecars, and their answers, as bytes.

Each step recognizes its own answer: the answer to an earlier step, which the client has given up, can
still arrive and must not be taken for the answer to a later one.
"""

from __future__ import annotations

import enum
import itertools
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, ClassVar, Generic, TypeVar

from google.protobuf.message import DecodeError

from aft import _telemetry
from aft._older.kinds import Kind
from aft._older.records import RESULT_LIFETIME_MS
from aft._protocol.arguments import TRANSACTION_ID, Lifetime
from aft._protocol.sidecar import CHECKED_BYTES_MIN
from aft._version import VERSION
from aft._wire import aft_pb2 as wire
from aft._wire import anna_pb2 as anna
from aft.codecs import Value
from aft.errors import InvalidRequest, Unsupported, about_key, quoted
from aft.ids import AttemptId, escaped, id_of_attempt, name_of_attempt, name_of_id
from aft.policy import Level
from aft.tokens import encoded_for_start

R = TypeVar("R")


_request_numbers = itertools.count(1)


class Status(enum.Enum):
    """The state of a transaction."""

    RUNNING = wire.RUNNING
    COMMITTED = wire.COMMITTED
    ABORTED = wire.ABORTED


@dataclass(frozen=True)
class Tag:
    """The answer to start, continue, commit and abort."""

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


@dataclass(frozen=True)
class Limits:
    """What the sidecar and its store can do. The default is a sidecar that does not tell it."""

    message_bytes: int = 0
    """The largest request, in bytes. 0 if it is not known."""

    value_bytes: int = 0
    """The largest value, in bytes. 0 if it is not known."""

    isolation: int = Level.READ_ATOMIC
    """The strongest isolation, as a number of `Level`."""

    isolation_detail: str = ""
    """Why there is no stronger isolation."""

    scans: bool = False
    """Whether keys can be listed."""

    version: str = ""
    """The sidecar's version. Empty if the sidecar is so old that it knows no deletes."""

    keys: int = 0
    """The most keys in one request. 0 if it is not known."""

    retry_window_ms: int = 0
    """The time during which an id can be retried, in milliseconds. 0 if it is not known."""

    def unsupported(self, why: str, transaction_id: str | None) -> Unsupported:
        """Make the error for a missing ability. The message names both versions."""
        sidecar = f"sidecar {self.version}" if self.version else "sidecar without a version"
        return Unsupported(f"{why} [{sidecar}, client {VERSION}]", transaction_id)


WITHOUT_CALL = Limits(isolation_detail="the sidecar has no socket `call`")
"""The limits of the original AFT, which cannot be asked for them."""


class SingleStep(ABC, Generic[R]):
    """A request, answered with one message.

    Requests are not changed, but their classes are not frozen and not comparable: each method that
    `dataclass` generates makes the import slower.
    """

    kind: ClassVar[Kind]

    @property
    @abstractmethod
    def transaction_id(self) -> str | None:
        """The transaction id, for error messages; ``None`` if it is not known."""

    @abstractmethod
    def encode(self, reply_to: str) -> bytes:
        """Encode the request. ``reply_to`` is the address for the answer."""

    @abstractmethod
    def decode(self, frame: bytes) -> R | None:
        """Decode the answer; ``None`` if the message answers another request."""

    def undo(self, answer: R) -> SingleStep[Any] | None:
        """Make the request that ends what this request began, for a caller that was interrupted."""
        return None

    @property
    def traceparent(self) -> str:
        """The span below which the sidecar's spans belong. Empty without OpenTelemetry."""
        attempt = getattr(self, "attempt", None)
        return _telemetry.traceparent() if attempt is None else str(getattr(attempt, "traceparent", ""))

    @property
    def branch(self) -> int:
        """The branch of the transaction that sends the request, or 0."""
        return int(getattr(getattr(self, "attempt", None), "branch", 0))

    @property
    def can_take_effect(self) -> bool:
        """Whether the request may have committed something, if it was sent and got no answer."""
        return self.kind in (Kind.COMMIT, Kind.ABORT)

    @property
    def is_autocommit_write(self) -> bool:
        """Whether the request commits without an id, so that it must not be sent twice."""
        return False

    @property
    def isolation(self) -> Level:
        """The isolation that the transaction needs. Only a commit names it to the sidecar."""
        return Level.READ_ATOMIC

    @property
    def needs_limits(self) -> bool:
        """Whether the client must know the sidecar's limits before it sends the request."""
        return self.isolation > Level.READ_ATOMIC

    def check_limits(self, limits: Limits) -> None:
        """Raise ``InvalidRequest`` if the request exceeds the sidecar's limits."""
        if self.isolation > limits.isolation:
            why = limits.isolation_detail or "the sidecar is too old"
            raise limits.unsupported(f"isolation={str(self.isolation)!r}: {why}", self.transaction_id)


@dataclass(eq=False, repr=False)
class Start(SingleStep[Tag]):
    """Begin a transaction, or a new attempt under the given transaction id.

    The transaction reads the commits ``after`` or newer versions.
    """

    id: str | None = None
    after: Sequence[bytes] = ()
    isolation: Level = Level.READ_ATOMIC

    kind = Kind.START

    @property
    def transaction_id(self) -> str | None:
        return self.id

    def encode(self, reply_to: str) -> bytes:
        parts = [reply_to, escaped(self.id or ""), *map(encoded_for_start, self.after)]
        return "~".join(parts).rstrip("~").encode()

    def decode(self, frame: bytes) -> Tag | None:
        tag = _tag(frame)
        if tag is None or not tag.id:
            return tag
        if self.id and name_of_attempt(tag.id) != name_of_id(self.id):
            return None
        return replace(tag, id=AttemptId(tag.id, self.id or id_of_attempt(tag.id)))

    def undo(self, answer: Tag) -> SingleStep[Any] | None:
        return Abort(answer.id) if answer.status is Status.RUNNING and answer.id else None


@dataclass(eq=False, repr=False)
class _AttemptRequest(SingleStep[Tag]):
    attempt: str

    @property
    def transaction_id(self) -> str | None:
        return transaction_id_of(self.attempt)

    def decode(self, frame: bytes) -> Tag | None:
        tag = _tag(frame)
        # The sidecar leaves the id out if it could not read the request.
        is_own = tag is not None and (tag.id == self.attempt or (not tag.id and tag.error))
        return tag if is_own else None


@dataclass(eq=False, repr=False)
class Commit(_AttemptRequest):
    """Commit an attempt, or ask for its outcome again."""

    addresses: Sequence[str] = ()
    isolation: Level = Level.READ_ATOMIC

    kind = Kind.COMMIT

    @property
    def is_repeatable(self) -> bool:
        """Whether a commit that names only the attempt does the same."""
        return not self.addresses and self.isolation is Level.READ_ATOMIC

    def encode(self, reply_to: str) -> bytes:
        request = wire.CommitRequest(
            tid=self.attempt,
            responseAddress=reply_to,
            addresses=self.addresses,
            isolation=wire.Isolation.Name(self.isolation),
            traceparent=self.traceparent,
        )
        return request.SerializeToString()


class LookUp(Commit):
    """Ask for the outcome of an id that the caller has not asked about. This changes nothing."""

    @property
    def can_take_effect(self) -> bool:
        return False


class Abort(_AttemptRequest):
    """Abort an attempt."""

    kind = Kind.ABORT

    def encode(self, reply_to: str) -> bytes:
        return f"{self.attempt}~{reply_to}".encode()


@dataclass(eq=False, repr=False)
class Continue(SingleStep[Tag]):
    """Continue a transaction that ran on the node ``upstream``."""

    attempt: str
    upstream: str
    isolation: Level = Level.READ_ATOMIC

    kind = Kind.CONTINUE

    @property
    def transaction_id(self) -> str | None:
        return transaction_id_of(self.attempt)

    def encode(self, reply_to: str) -> bytes:
        request = wire.MetadataRequest(tid=self.attempt, responseAddress=reply_to, address=self.upstream)
        request.traceparent = self.traceparent
        return request.SerializeToString()

    def decode(self, frame: bytes) -> Tag:
        # The answer is `address`, or `address~error code~detail` if the node refuses.
        address, _, rest = frame.decode(errors="replace").partition("~")
        number, _, detail = rest.partition("~")
        error = int(number) if number.isdecimal() else anna.NO_ERROR
        return Tag(self.attempt, Status.RUNNING, address, error, detail)


@dataclass(eq=False, repr=False)
class _KeyRequest(SingleStep[Items]):
    attempt: str | None
    number: str = field(default_factory=lambda: str(next(_request_numbers)), kw_only=True)

    @property
    def transaction_id(self) -> str | None:
        return transaction_id_of(self.attempt)

    def decode(self, frame: bytes) -> Items | None:
        try:
            response = anna.KeyResponse.FromString(frame)
        except DecodeError:
            return None
        # The sidecar leaves the number out if it could not read the request.
        is_unnamed_error = not response.response_id and response.error
        if response.response_id != self.number and not is_unnamed_error:
            return None
        return Items(
            {tuple_.key: _item(tuple_, self.kind) for tuple_ in response.tuples},
            response.error,
            response.detail,
            response.token,
        )

    def _request(self, kind: anna.RequestType, reply_to: str) -> anna.KeyRequest:
        request = anna.KeyRequest(type=kind, response_address=reply_to, request_id=self.number)
        if traceparent := self.traceparent:
            request.traceparent = traceparent
        if branch := self.branch:
            request.branch = branch
        if self.attempt is not None:
            request.tuples.add(key=TRANSACTION_ID, payload=self.attempt.encode())
        return request


@dataclass(eq=False, repr=False)
class Get(_KeyRequest):
    """Read keys."""

    keys: Sequence[str]
    isolation: Level = Level.READ_ATOMIC

    kind = Kind.GET

    @property
    def needs_limits(self) -> bool:
        return super().needs_limits or sum(map(len, self.keys)) >= CHECKED_BYTES_MIN

    def check_limits(self, limits: Limits) -> None:
        super().check_limits(limits)
        if 0 < limits.message_bytes < (size := sum(map(len, self.keys))):
            raise InvalidRequest(
                f"the keys have {size} bytes or more, at most {limits.message_bytes} are allowed in "
                "one request (message-bytes-max): read them in several requests",
                self.transaction_id,
            )

    def encode(self, reply_to: str) -> bytes:
        request = self._request(anna.GET, reply_to)
        for key in self.keys:
            request.tuples.add(key=key)
        return request.SerializeToString()


@dataclass(eq=False, repr=False)
class Put(_KeyRequest):
    """Write keys. A value is plain bytes, or a lattice type with a serialized lattice value."""

    writes: Mapping[str, Value | tuple[anna.LatticeType, bytes]]
    lifetime: Lifetime = field(default_factory=dict)

    kind = Kind.PUT

    @property
    def can_take_effect(self) -> bool:
        return self.attempt is None

    @property
    def is_merge(self) -> bool:
        """Whether the store merges the values. A merge may be repeated, and has no transaction."""
        return any(isinstance(one, tuple) and one[0] != anna.LWW for one in self.writes.values())

    @property
    def is_autocommit_write(self) -> bool:
        return self.attempt is None and not self.is_merge

    @property
    def _bytes(self) -> int:
        return sum(map(_size, self.writes.values())) + sum(map(len, self.writes))

    @property
    def needs_limits(self) -> bool:
        return bool(self.lifetime) or self._bytes >= CHECKED_BYTES_MIN

    def check_limits(self, limits: Limits) -> None:
        if self.lifetime and not limits.version:
            # It would ignore the lifetime, and write a value that stays.
            why = "the sidecar is too old to delete keys and to let values expire"
            raise limits.unsupported(why, self.transaction_id)
        largest = max(self.writes, key=lambda key: _size(self.writes[key]))
        size, size_max = _size(self.writes[largest]), limits.value_bytes
        if 0 < size_max < size:
            why = f"the value of {quoted(largest)} has {size} bytes, at most {size_max} are allowed"
            raise about_key(InvalidRequest(f"{why} (value-bytes-max)", self.transaction_id), largest)
        if 0 < limits.message_bytes < self._bytes:
            raise InvalidRequest(
                f"the writes have {self._bytes} bytes, at most {limits.message_bytes} are allowed in "
                "one request (message-bytes-max): write them in several requests",
                self.transaction_id,
            )

    def encode(self, reply_to: str) -> bytes:
        request = self._request(anna.PUT, reply_to)
        for key, value in self.writes.items():
            lattice, payload = value if isinstance(value, tuple) else last_writer_wins(bytes(value))
            request.tuples.add(key=key, lattice_type=lattice, payload=payload, **self.lifetime)
        return request.SerializeToString()


class PutRecords(Put):
    """Writes the records of an id, which must last as long as its outcome."""

    def check_limits(self, limits: Limits) -> None:
        super().check_limits(limits)
        self.lifetime = {"ttl_ms": max(RESULT_LIFETIME_MS, 2 * limits.retry_window_ms)}


class Emit(Put):
    """Writes a message."""

    @property
    def needs_limits(self) -> bool:
        return True

    def check_limits(self, limits: Limits) -> None:
        super().check_limits(limits)
        if not limits.scans:
            why = "the sidecar cannot list the keys of this store, so no consumer would find the message"
            raise limits.unsupported(why, self.transaction_id)


@dataclass(frozen=True)
class Page:
    """The answer to a scan."""

    items: Sequence[tuple[str, bytes]] = ()
    next: str = ""
    """The next page begins after this key. Empty if this is the last page."""

    error: int = anna.NO_ERROR
    detail: str = ""


@dataclass(eq=False, repr=False)
class Scan(SingleStep[Page]):
    """List keys in order. Only the socket ``call`` takes this request."""

    attempt: str | None
    prefix: str
    start_after: str
    limit: int
    values: bool

    kind = Kind.SCAN

    @property
    def transaction_id(self) -> str | None:
        return transaction_id_of(self.attempt)

    @property
    def needs_limits(self) -> bool:
        return True

    def check_limits(self, limits: Limits) -> None:
        if not limits.scans:
            why = "the sidecar cannot list the keys of this store"
            raise limits.unsupported(why, self.transaction_id)

    def encode(self, reply_to: str) -> bytes:
        request = wire.ScanRequest(
            tid=self.attempt or "",
            prefix=self.prefix,
            startAfter=self.start_after,
            limit=self.limit,
            values=self.values,
            branch=self.branch,
            traceparent=self.traceparent,
        )
        return request.SerializeToString()

    def decode(self, frame: bytes) -> Page | None:
        try:
            answer = wire.ScanResponse.FromString(frame)
        except DecodeError:
            return None
        items = [(found.key, found.value) for found in answer.keys]
        return Page(items, answer.next, answer.error, answer.detail)


class AskLimits(SingleStep[Limits]):
    """Ask for the sidecar's limits. Only the socket ``call`` answers this request."""

    kind = Kind.GET

    @property
    def transaction_id(self) -> str | None:
        return None

    def encode(self, reply_to: str) -> bytes:
        return b""

    def decode(self, frame: bytes) -> Limits | None:
        try:
            limits = anna.KeyResponse.FromString(frame).limits
        except DecodeError:
            return None
        return Limits(
            limits.message_bytes,
            limits.value_bytes,
            limits.isolation,
            limits.isolation_detail,
            limits.scans,
            limits.version,
            limits.keys,
            limits.retry_window_ms,
        )


class AskInfo(AskLimits):
    """Ask for the limits on behalf of a user. Raises ``Unsupported`` if the sidecar cannot be asked."""

    @property
    def needs_limits(self) -> bool:
        return True

    def check_limits(self, limits: Limits) -> None:
        if limits is WITHOUT_CALL:
            raise limits.unsupported(limits.isolation_detail, None)


def _size(value: Value | tuple[anna.LatticeType, bytes]) -> int:
    value = value[1] if isinstance(value, tuple) else value
    return value.nbytes if isinstance(value, memoryview) else len(value)


def last_writer_wins(value: bytes, timestamp: int = 0) -> tuple[anna.LatticeType, bytes]:
    """Make a last-writer-wins lattice value. The sidecar sets the timestamp at the commit."""
    return anna.LWW, anna.LWWValue(timestamp=timestamp, value=value).SerializeToString()


def _tag(frame: bytes) -> Tag | None:
    try:
        tag = wire.TransactionTag.FromString(frame)
        return Tag(tag.id, Status(tag.status), tag.address, tag.error, tag.detail, tag.token)
    except (DecodeError, ValueError):
        return None


def _item(tuple_: anna.KeyTuple, kind: Kind) -> Item:
    if tuple_.error == anna.KEY_DNE:
        return Item()
    if tuple_.error != anna.NO_ERROR or tuple_.lattice_type == anna.NONE or kind is Kind.PUT:
        return Item(error=tuple_.error)
    if tuple_.lattice_type != anna.LWW:
        return Item(error=anna.LATTICE)
    try:
        value = anna.LWWValue.FromString(tuple_.payload)
    except DecodeError:
        return Item(error=anna.LATTICE)
    return Item(value.timestamp, value.value)


def transaction_id_of(attempt: str | None) -> str | None:
    """Give the transaction id of an attempt, if it is known."""
    if attempt is None:
        return None
    return attempt.transaction_id if isinstance(attempt, AttemptId) else id_of_attempt(attempt)
