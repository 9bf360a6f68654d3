"""The requests to the sidecar, and the meaning of their replies."""

import base64
import contextlib
import os
from typing import Any, Dict, Iterable, NamedTuple, Optional

from . import _messages as wire
from ._connection import Connection
from ._errors import AlreadyCommitted, OutcomeUnknown, Refused, TemporaryError
from ._retries import retry

_START, _GET, _PUT, _CONTINUE, _COMMIT, _ABORT = range(1, 7)
#: The sidecar answers within 4 s, and a commit within 10 s.
_ANSWER_S, _OUTCOME_S = 5.0, 11.0
#: An abort only frees memory, so its answer is not worth a long wait.
_ABORT_S = 1.0
_SUCCESSORS_MAX = 1024
#: The refusal of a request whose transaction id has taken effect begins with this text.
_COMMITTED_ALREADY = "the transaction has committed already"


class Attempt(NamedTuple):
    """An attempt, and the node on which it runs."""

    id: str
    node: str


class Write(NamedTuple):
    """A value to write."""

    key: str
    value: bytes
    #: How long the key keeps the value, in milliseconds. 0 if the value stays.
    ttl_ms: int = 0


class Sidecar:
    """The sidecar of this machine."""

    def __init__(self, ipc_dir: str) -> None:
        self._connection = Connection(os.path.join(ipc_dir, "call"))

    def begin(self, transaction_id: str) -> Attempt:
        """Begin an attempt at an id, or at its first successor whose outcome is not ABORTED.

        All processes use the same successors, and only after ABORTED. So the call takes effect once.
        """
        for number in range(_SUCCESSORS_MAX):
            tag = self._tag(_START, f"~{transaction_id}-{number}".encode(), _ANSWER_S)
            if tag.status == wire.COMMITTED:
                raise _already_committed(tag)
            if tag.status == wire.RUNNING or tag.error == wire.INVALID:
                return _attempt_of(tag)
        raise Refused(f"{_SUCCESSORS_MAX} tries under this client_id were aborted; use another one")

    def begin_after(self, session: str) -> Attempt:
        """Begin a new transaction that reads the commit of a session token."""
        return _attempt_of(self._tag(_START, f"~~{session}".encode() if session else b"", _ANSWER_S))

    def continue_here(self, attempt: Attempt) -> Attempt:
        """Continue an attempt on this node, and merge its branch with the branch that is here."""
        request = wire.MetadataRequest(tid=attempt.id, address=attempt.node)
        reply = self._connection.ask(_CONTINUE, request.SerializeToString(), _ANSWER_S)
        node, *failure = reply.decode().split("~", 2)
        if failure:
            # The start of the next attempt finds out if the transaction has committed.
            raise TemporaryError(f"cannot continue from the node {attempt.node}: {failure[-1]}")
        return Attempt(attempt.id, node)

    def get(self, keys: Iterable[str], attempt: Optional[Attempt]) -> Dict[str, Any]:
        """Read keys. Each result is an ``LWWValue``, or ``None`` if the key is missing."""
        request = wire.KeyRequest()
        for key in dict.fromkeys(keys):
            request.tuples.add(key=key)
        values: Dict[str, Any] = {}
        for found in self._keys(_GET, request, attempt):
            if found.error == wire.KEY_DNE:
                values[found.key] = None
            elif found.lattice_type == wire.LWW:
                values[found.key] = wire.LWWValue.FromString(found.payload)
            else:
                raise Refused(f"the key {found.key!r} has no last-writer-wins value")
        return values

    def put(self, writes: Iterable[Write], attempt: Optional[Attempt]) -> None:
        """Write keys. Without an attempt, the write is a transaction of its own."""
        request = wire.KeyRequest()
        for key, value, ttl_ms in writes:
            payload = wire.LWWValue(value=value).SerializeToString()
            request.tuples.add(key=key, lattice_type=wire.LWW, payload=payload, ttl_ms=ttl_ms)
        self._keys(_PUT, request, attempt)

    def commit(self, attempt: Attempt, deadline_s: float) -> None:
        """Commit, and repeat the request until the outcome is known. Returns if the attempt has won."""
        request = wire.CommitRequest(tid=attempt.id).SerializeToString()

        def decide() -> Any:
            tag = self._tag(_COMMIT, request, _OUTCOME_S)
            if tag.status == wire.RUNNING and tag.error not in (wire.RETRY, wire.INVALID):
                raise TemporaryError(tag.detail)
            return tag

        try:
            tag = retry(decide, deadline_s)
        except TemporaryError as error:
            raise OutcomeUnknown(f"the call may have taken effect: {error}") from None
        if tag.status != wire.COMMITTED:
            raise _failure(tag.error, tag.detail)
        if wire.CommitToken.FromString(tag.token).id not in ("", attempt.id):
            raise _already_committed(tag)

    def abort(self, attempt: Attempt) -> None:
        """Abort an attempt. Without an answer, the sidecar's time-out ends the attempt."""
        with contextlib.suppress(TemporaryError):
            self._connection.ask(_ABORT, f"{attempt.id}~".encode(), _ABORT_S)

    def _tag(self, kind: int, message: bytes, timeout_s: float) -> Any:
        return wire.TransactionTag.FromString(self._connection.ask(kind, message, timeout_s))

    def _keys(self, kind: int, request: Any, attempt: Optional[Attempt]) -> Any:
        if not request.tuples:
            return []
        if attempt is not None:
            request.tuples.add(key="TRANSACTION_ID", payload=attempt.id.encode())
        answer = self._connection.ask(kind, request.SerializeToString(), _ANSWER_S)
        reply = wire.KeyResponse.FromString(answer)
        for error in [reply.error, *(one.error for one in reply.tuples)]:
            if error not in (wire.NO_ERROR, wire.KEY_DNE):
                raise _failure(error, reply.detail)
        return reply.tuples


def _attempt_of(tag: Any) -> Attempt:
    if tag.status != wire.RUNNING or tag.error != wire.NO_ERROR or not tag.id:
        raise _failure(tag.error, tag.detail)
    return Attempt(tag.id, tag.address)


def _failure(error: int, detail: str) -> Exception:
    if detail.startswith(_COMMITTED_ALREADY):
        # The start of the next attempt gets the session token of that commit.
        return TemporaryError(detail)
    kind = Refused if error in (wire.INVALID, wire.LATTICE) else TemporaryError
    return kind(detail or f"the sidecar answered with the error code {error}")


def _already_committed(tag: Any) -> AlreadyCommitted:
    return AlreadyCommitted(base64.urlsafe_b64encode(tag.token).decode().rstrip("="))
