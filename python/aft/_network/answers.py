"""Answers the client's requests with calls of a service, as the socket ``call`` would answer them."""

from __future__ import annotations

from typing import Any

from aft._attempt_id import AttemptId
from aft._network.service import Refused, Service
from aft._requests import (
    Abort,
    AskLimits,
    Commit,
    Continue,
    Get,
    Item,
    Items,
    Page,
    Put,
    Request,
    Scan,
    Start,
    Status,
    Tag,
)
from aft._wire import anna_pb2 as anna
from aft.errors import Unsupported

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


def answer(service: Service, request: Request[Any], until: float) -> Any:
    """Serve a request. Raises `Refused` for errors that its answer cannot express."""
    try:
        return _served(service, request, until)
    except Refused as refused:
        if refused.code == "ALREADY_COMMITTED":
            return _committed(request, refused)
        if refused.code not in _ERRORS or isinstance(request, AskLimits):
            raise
        return _failed(request, _ERRORS[refused.code], refused.detail)


def _served(service: Service, request: Request[Any], until: float) -> Any:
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
            return _commit(service, request, until)
        case Abort():
            return _outcome(request.attempt, service.abort(request.attempt, until))
    raise Unsupported(f"{type(request).__name__} works on local sockets only", request.transaction_id)


def _plain_values(put: Put) -> dict[str, bytes]:
    values = {key: bytes(value) for key, value in put.writes.items() if not isinstance(value, tuple)}
    if len(values) < len(put.writes):
        raise Unsupported("lattice values work on local sockets only", put.transaction_id)
    return values


def _commit(service: Service, request: Commit, until: float) -> Tag:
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


def _committed(request: Request[Any], refused: Refused) -> Tag:
    if isinstance(request, Start) and refused.id != request.id:
        # A successor has committed, so this id is aborted. The client goes on until it has that id.
        return Tag("", Status.ABORTED)
    return Tag("", Status.COMMITTED, token=refused.token)


def _failed(request: Request[Any], error: int, detail: str) -> Any:
    if isinstance(request, (Get, Put)):
        return Items({}, error, detail)
    if isinstance(request, Scan):
        return Page(error=error, detail=detail)
    # All other errors of a commit are reasons why the transaction was aborted.
    is_aborted = isinstance(request, Commit) and error not in {anna.UNDECIDED, anna.INVALID}
    return Tag("", Status.ABORTED if is_aborted else Status.RUNNING, error=error, detail=detail)
