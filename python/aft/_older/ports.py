"""The calls of a gRPC port or an HTTP port, and how they answer the single steps of an older sidecar."""

from __future__ import annotations

import base64
from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from typing import Any, NamedTuple, Protocol

from aft._older.steps import (
    Abort,
    AskLimits,
    Commit,
    Continue,
    Get,
    Item,
    Items,
    Limits,
    Page,
    Put,
    Scan,
    SingleStep,
    Start,
    Status,
    Tag,
)
from aft._protocol.arguments import Lifetime
from aft._protocol.flow import Reply
from aft._wire import anna_pb2 as anna
from aft.errors import Unsupported
from aft.ids import AttemptId
from aft.policy import Level

REQUEST_HEADERS: ContextVar[tuple[tuple[str, str], ...]] = ContextVar("aft_headers", default=())
"""The headers that name the trace and the branch of the request in progress."""


class Refused(Exception):
    """The sidecar has answered with an error. ``code`` is one of those in docs/errors.md."""

    def __init__(self, code: str, detail: str, details: Mapping[str, str]) -> None:
        super().__init__(code, detail)
        self.code, self.detail = code, detail
        #: With ALREADY_COMMITTED: the id that has taken effect, and the token of its commit.
        self.id = details.get("id")
        self.token = commit_of(details.get("session_token"))


class Unanswered(Exception):
    """No answer of the sidecar has arrived. ``is_sent`` says whether the request may have arrived."""

    def __init__(self, why: str, *, is_sent: bool) -> None:
        super().__init__(why)
        self.is_sent = is_sent


class Started(NamedTuple):
    """A new attempt. ``id`` is the requested id, one of its successors, or a new id."""

    id: str
    attempt: str
    node: str


class Service(Protocol):
    """The calls of one port, for any number of threads.

    Each call waits until the monotonic clock shows ``until``, and raises `Refused` or `Unanswered`. A
    commit is a serialized session token, which may be empty.
    """

    def transact(self, message: bytes, until: float) -> Reply | None: ...

    def start(self, id: str | None, after: Sequence[bytes], until: float) -> Started: ...  # noqa: A002

    def migrate(self, attempt: str, upstream: str, until: float) -> str: ...

    def get(self, attempt: str | None, keys: Sequence[str], until: float) -> dict[str, Item]: ...

    def put(
        self, attempt: str | None, values: Mapping[str, bytes], lifetime: Lifetime, until: float
    ) -> None: ...

    def scan(self, scan: Scan, until: float) -> Page: ...

    def commit(self, attempt: str, nodes: Sequence[str], isolation: Level, until: float) -> bytes: ...

    def abort(self, attempt: str, until: float) -> bytes | None: ...

    def outcome(self, id: str, keep_open: bool, until: float) -> bytes | None: ...  # noqa: A002

    def limits(self, until: float) -> Limits: ...

    def interrupt(self) -> None: ...

    def close(self) -> None: ...

    def release_after_fork(self) -> None: ...


def commit_of(token: str | None) -> bytes:
    """Decode a session token of the network protocols."""
    return base64.urlsafe_b64decode(token + "=" * (-len(token) % 4)) if token else b""


_ERRORS = {
    "ABORTED": anna.RETRY,
    "CONFLICT": anna.CONFLICT,
    "STORE_TIMEOUT": anna.TIMEOUT,
    "STORE_UNAVAILABLE": anna.NO_SERVERS,
    "OUTCOME_UNKNOWN": anna.UNDECIDED,
    "INVALID": anna.INVALID,
    "TOO_LARGE": anna.INVALID,
}
"""The codes that the answers of the socket ``call`` can express."""


_KEEPS_OPEN = {"ask": False, "look": True}
"""A commit with one of these nonces asks for the outcome of an id."""


def answer_by(service: Service, request: SingleStep[Any], until: float) -> Any:
    """Serve a step. Raises `Refused` for errors that its answer cannot express."""
    try:
        return _served(service, request, until)
    except Refused as refused:
        if refused.code == "ALREADY_COMMITTED":
            return _committed(request, refused)
        if refused.code not in _ERRORS or isinstance(request, AskLimits):
            raise
        return _failed(request, _ERRORS[refused.code], refused.detail)


def _served(service: Service, request: SingleStep[Any], until: float) -> Any:
    match request:
        case Start():
            started = service.start(request.id, request.after, until)
            return Tag(AttemptId(started.attempt, started.id), Status.RUNNING, started.node)
        case Get():
            return Items(service.get(request.attempt, request.keys, until))
        case Put():
            service.put(request.attempt, _plain_values(request), request.lifetime, until)
            return Items(dict.fromkeys(request.writes, Item()))
        case AskLimits():
            return service.limits(until)
        case Scan():
            return service.scan(request, until)
        case Continue():
            node = service.migrate(request.attempt, request.upstream, until)
            return Tag(request.attempt, Status.RUNNING, node)
        case Commit():
            return _commit_or_outcome(service, request, until)
        case Abort():
            return _outcome(request.attempt, service.abort(request.attempt, until))
    raise Unsupported(f"{type(request).__name__} works on local sockets only", request.transaction_id)


def _plain_values(put: Put) -> dict[str, bytes]:
    values = {key: bytes(value) for key, value in put.writes.items() if not isinstance(value, tuple)}
    if len(values) < len(put.writes):
        raise Unsupported("lattice values work on local sockets only", put.transaction_id)
    return values


def _commit_or_outcome(service: Service, request: Commit, until: float) -> Tag:
    attempt = request.attempt
    keep_open = _KEEPS_OPEN.get(attempt.partition(".")[2])
    if keep_open is None:
        return _outcome(attempt, service.commit(attempt, request.addresses, request.isolation, until))
    commit = service.outcome(request.transaction_id or "", keep_open, until)
    if commit is None and keep_open:
        # The sidecar has looked at all successors. This answer stops the client's own search.
        return Tag(attempt, Status.RUNNING, error=anna.RETRY)
    return _outcome(attempt, commit)


def _outcome(attempt: str, commit: bytes | None) -> Tag:
    if commit is None:
        return Tag(attempt, Status.ABORTED)
    return Tag(attempt, Status.COMMITTED, token=commit)


def _committed(request: SingleStep[Any], refused: Refused) -> Tag:
    if isinstance(request, Start) and refused.id != request.id:
        # A successor has committed, so this id is aborted. The client goes on until it has that id.
        return Tag("", Status.ABORTED)
    return Tag("", Status.COMMITTED, token=refused.token)


def _failed(request: SingleStep[Any], error: int, detail: str) -> Any:
    if isinstance(request, (Get, Put)):
        return Items({}, error, detail)
    if isinstance(request, Scan):
        return Page(error=error, detail=detail)
    # All other errors of a commit are reasons why the transaction was aborted.
    is_aborted = isinstance(request, Commit) and error not in {anna.UNDECIDED, anna.INVALID}
    return Tag("", Status.ABORTED if is_aborted else Status.RUNNING, error=error, detail=detail)
