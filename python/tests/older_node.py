"""A node that takes single steps, as the original AFT and older sidecars do."""

from __future__ import annotations

from collections.abc import Callable

from aft._older.keys import COMMITTED_ALREADY
from aft._older.kinds import Kind
from aft._older.steps import AskLimits, Limits, last_writer_wins
from aft._protocol.arguments import TRANSACTION_ID
from aft._wire import aft_pb2 as wire
from aft._wire import anna_pb2 as anna
from aft.errors import InvalidRequest
from aft.ids import checked_nonce, id_from_request, name_of_attempt, name_of_id, new_id
from aft.policy import Level
from aft.testing._cluster import Cluster, NoFittingVersion, Range, Stored, View
from aft.tokens import attempt_of_commit


def default_limits(isolation: Level = Level.SERIALIZABLE, scans: bool = True) -> anna.Limits:
    """Make the limits of a sidecar whose store supports ``isolation``."""
    return anna.Limits(
        message_bytes=128 << 20,
        value_bytes=64 << 20,
        keys=65_536,
        isolation=isolation,
        isolation_detail="" if isolation is Level.SERIALIZABLE else "planned by the test",
        scans=scans,
        version="fake",
    )


ADDRESS = "127.0.0.1"

LIMITS = default_limits()

_COMMITTED = f"{COMMITTED_ALREADY}; its id has taken effect, so do not run it again"


class Node:
    """One node: takes encoded requests, and returns encoded answers."""

    def __init__(
        self, cluster: Cluster | None = None, address: str = ADDRESS, limits: anna.Limits = LIMITS
    ) -> None:
        self.address = address
        self.limits = limits
        self.cluster = cluster or Cluster()
        self.versions = self.cluster.versions
        self.running = self.cluster.attempts.setdefault(address, {})
        self.outcomes: dict[str, wire.TransactionStatus] = {}
        self._serve: dict[Kind, Callable[[bytes], tuple[str, bytes]]] = {
            Kind.START: self._start,
            Kind.GET: self._get,
            Kind.PUT: self._put,
            Kind.CONTINUE: self._continue,
            Kind.COMMIT: self._commit,
            Kind.ABORT: self._abort,
            Kind.SCAN: self._scan,
        }

    def answer(self, kind: Kind, frame: bytes) -> tuple[str, bytes]:
        """Serve one request. Returns the reply address and the answer."""
        return self._serve[kind](frame)

    def told_limits(self) -> Limits:
        """Give the limits as a client knows them."""
        ask = AskLimits()
        _, answer = self._get(ask.encode(""))
        return ask.decode(answer) or Limits()

    def end(self, attempt: str) -> None:
        """End an attempt. Its transaction id stays open."""
        self.cluster.end(attempt)

    def _start(self, frame: bytes) -> tuple[str, bytes]:
        reply_to, _, rest = frame.decode().partition("~")
        # All nodes see a commit at once, so session tokens change nothing.
        brought = rest.partition("~")[0]
        if not brought:
            return reply_to, self._begin(f"{new_id()}.0")
        try:
            transaction_id = id_from_request(brought)
        except InvalidRequest as refused:
            return reply_to, self._tag("", wire.RUNNING, anna.INVALID, refused.message)
        name = name_of_id(transaction_id)
        if name in self.outcomes:
            return reply_to, self._tag(name, self.outcomes[name])
        # Attempts on other nodes are not fenced: the first to commit takes effect.
        for attempt in [one for one in self.running if name_of_attempt(one) == name]:
            self.end(attempt)
        return reply_to, self._begin(f"{name}.{checked_nonce(next(self.cluster.nonces))}")

    def _has_committed(self, attempt: str) -> bool:
        return self.outcomes.get(name_of_attempt(attempt)) == wire.COMMITTED

    def _has_lost(self, attempt: str | None) -> bool:
        """End a running attempt if another attempt of its id has committed, and say so."""
        if not attempt or not self._has_committed(attempt):
            return False
        self.end(attempt)
        return True

    def _begin(self, attempt: str) -> bytes:
        self.running[attempt] = self._new_view()
        return self._tag(attempt, wire.RUNNING)

    def _continue(self, frame: bytes) -> tuple[str, bytes]:
        request = wire.MetadataRequest.FromString(frame)
        if self._has_committed(request.tid):
            return request.responseAddress, f"{self.address}~{int(anna.INVALID)}~{_COMMITTED}".encode()
        is_here = request.tid in self.running and request.address == self.address
        why = "" if is_here else f"node {request.address} says: no such transaction runs on this node"
        answer = f"{self.address}~{int(anna.RETRY)}~{why}" if why else self.address
        return request.responseAddress, answer.encode()

    def _commit(self, frame: bytes) -> tuple[str, bytes]:
        request = wire.CommitRequest.FromString(frame)
        attempt, name = request.tid, name_of_attempt(request.tid)
        if others := [address for address in request.addresses if address != self.address]:
            self.end(attempt)
            why = f"node {others[0]} says: no such transaction runs on this node"
            return request.responseAddress, self._tag(attempt, wire.ABORTED, anna.RETRY, why)
        if attempt in self.running:
            if name not in self.outcomes:
                view = self.running[attempt]
                if keys := self.versions.changed_since(
                    view.reads, view.writes, Level(request.isolation)
                ):
                    # The id stays open for the next attempt.
                    self.end(attempt)
                    why = f"another transaction has written the key {keys[0]!r}"
                    return request.responseAddress, self._tag(attempt, wire.ABORTED, anna.CONFLICT, why)
                self.cluster.commit(attempt, self.address)
                self.outcomes[name] = wire.COMMITTED
            self.end(attempt)
        elif name not in self.outcomes and self.cluster.has_attempt(name):
            unknown = self._tag(attempt, wire.RUNNING, anna.UNDECIDED, "an attempt still runs")
            return request.responseAddress, unknown
        elif name not in self.outcomes and attempt.endswith(".look"):
            unknown = self._tag(attempt, wire.RUNNING, anna.RETRY, "nothing is known of it")
            return request.responseAddress, unknown
        outcome = self.outcomes.setdefault(name, wire.ABORTED)
        return request.responseAddress, self._tag(attempt, outcome)

    def _abort(self, frame: bytes) -> tuple[str, bytes]:
        attempt, _, reply_to = frame.decode().partition("~")
        name = name_of_attempt(attempt)
        if attempt in self.running:
            self.end(attempt)
            return reply_to, self._tag(attempt, wire.ABORTED)
        if name not in self.outcomes and self.cluster.has_attempt(name):
            why = "a newer attempt runs"
            return reply_to, self._tag(attempt, wire.ABORTED, anna.RETRY, why)
        return reply_to, self._tag(attempt, self.outcomes.setdefault(name, wire.ABORTED))

    def _get(self, frame: bytes) -> tuple[str, bytes]:
        if not frame:
            return "", anna.KeyResponse(type=anna.GET, limits=self.limits).SerializeToString()
        request = anna.KeyRequest.FromString(frame)
        attempt, tuples = _split(request)
        view = self._new_view() if attempt is None else self.running.get(attempt)
        if view is None:
            return _refused(request, anna.GET, tuples, anna.RETRY, "no such transaction runs here")
        if self._has_lost(attempt):
            return _refused(request, anna.GET, tuples, anna.INVALID, _COMMITTED)
        stored = [tuple_.key for tuple_ in tuples if tuple_.key not in view.writes]
        try:
            values = self.versions.read(stored, view.reads, view.began_ms)
        except NoFittingVersion:
            self.end(attempt or "")
            return _refused(request, anna.GET, tuples, anna.RETRY, "no version of a key fits")
        values |= self._written(view)
        response = anna.KeyResponse(type=anna.GET, response_id=request.request_id)
        for tuple_ in tuples:
            value = values[tuple_.key]
            if value is None:
                response.tuples.add(key=tuple_.key, error=anna.KEY_DNE)
            else:
                lattice, payload = last_writer_wins(value, timestamp=1)
                response.tuples.add(key=tuple_.key, lattice_type=lattice, payload=payload)
        return request.response_address, response.SerializeToString()

    def _put(self, frame: bytes) -> tuple[str, bytes]:
        request = anna.KeyRequest.FromString(frame)
        attempt, tuples = _split(request)
        view = self._new_view() if attempt is None else self.running.get(attempt)
        if view is None:
            return _refused(request, anna.PUT, tuples, anna.RETRY, "no such transaction runs here")
        if self._has_lost(attempt):
            return _refused(request, anna.PUT, tuples, anna.INVALID, _COMMITTED)
        response = anna.KeyResponse(type=anna.PUT, response_id=request.request_id)
        for tuple_ in tuples:
            error = anna.NO_ERROR if tuple_.lattice_type == anna.LWW else anna.LATTICE
            response.tuples.add(key=tuple_.key, lattice_type=anna.LWW, error=error)
            if error == anna.NO_ERROR:
                view.writes[tuple_.key] = self._stored(tuple_)
        if attempt is None:
            self.versions.commit(view.writes)
        return request.response_address, response.SerializeToString()

    def _stored(self, tuple_: anna.KeyTuple) -> Stored:
        """Give what a put stores."""
        if tuple_.deletes:
            return Stored(None)
        expires_ms = tuple_.expires_ms
        if tuple_.ttl_ms:
            expires_ms = self.cluster.now_ms() + tuple_.ttl_ms
        return Stored(anna.LWWValue.FromString(tuple_.payload).value, expires_ms)

    def _written(self, view: View) -> dict[str, bytes | None]:
        """Give the values that an attempt has written."""
        return {key: stored.at(view.began_ms) for key, stored in view.writes.items()}

    def _scan(self, frame: bytes) -> tuple[str, bytes]:
        request = wire.ScanRequest.FromString(frame)
        view = self.running.get(request.tid) if request.tid else self._new_view()
        if view is None:
            why = "no such transaction runs here"
            return "", wire.ScanResponse(error=anna.RETRY, detail=why).SerializeToString()
        if self._has_lost(request.tid):
            return "", wire.ScanResponse(error=anna.INVALID, detail=_COMMITTED).SerializeToString()
        try:
            page, up_to = self._page(view, Range(request.prefix, request.startAfter, ""), request.limit)
        except NoFittingVersion:
            self.end(request.tid)
            why = "no version of a key fits"
            return "", wire.ScanResponse(error=anna.RETRY, detail=why).SerializeToString()
        view.reads.ranges.add(Range(request.prefix, request.startAfter, up_to, frozenset(view.writes)))
        response = wire.ScanResponse(next=up_to)
        for key, value in page.items():
            response.keys.add(key=key, value=value if request.values else b"")
        return "", response.SerializeToString()

    def _page(self, view: View, rest: Range, limit: int) -> tuple[dict[str, bytes], str]:
        """Read up to ``limit`` keys that have a value. Also gives the last key, if more keys follow."""
        written = self._written(view)
        page: dict[str, bytes] = {}
        for key in sorted({*self.versions.keys_in(rest), *(key for key in written if key in rest)}):
            if page and len(page) >= limit:
                return page, max(page)
            if key in written:
                value = written[key]
            else:
                value = self.versions.read([key], view.reads, view.began_ms)[key]
            if value is not None:
                page[key] = value
        return page, ""

    def _new_view(self) -> View:
        return View(self.cluster.now_ms())

    def _tag(
        self,
        id: str,  # noqa: A002
        status: wire.TransactionStatus,
        error: anna.AnnaError = anna.NO_ERROR,
        detail: str = "",
    ) -> bytes:
        is_committed = status == wire.COMMITTED
        token = self.cluster.tokens.get(name_of_attempt(id), b"") if is_committed else b""
        has_lost = "." in id and attempt_of_commit(token) != id
        if not (has_lost or self.cluster.written_keys.get(name_of_attempt(id))):
            token = b""
        return tag(id, status, error, detail, self.address, token)


def tag(
    id: str,  # noqa: A002
    status: wire.TransactionStatus,
    error: anna.AnnaError = anna.NO_ERROR,
    detail: str = "",
    address: str = ADDRESS,
    token: bytes = b"",
) -> bytes:
    """Encode the answer to a start, commit or abort."""
    return wire.TransactionTag(
        id=id, status=status, address=address, error=error, detail=detail, token=token
    ).SerializeToString()


def _split(request: anna.KeyRequest) -> tuple[str | None, list[anna.KeyTuple]]:
    """Separate the attempt id from the tuples of a request."""
    ids = [tuple_ for tuple_ in request.tuples if tuple_.key == TRANSACTION_ID]
    tuples = [tuple_ for tuple_ in request.tuples if tuple_.key != TRANSACTION_ID]
    return (ids[0].payload.decode() if ids else None), tuples


def _refused(
    request: anna.KeyRequest,
    kind: anna.RequestType,
    tuples: list[anna.KeyTuple],
    error: anna.AnnaError,
    detail: str,
) -> tuple[str, bytes]:
    response = anna.KeyResponse(type=kind, response_id=request.request_id, error=error, detail=detail)
    for tuple_ in tuples:
        response.tuples.add(key=tuple_.key, error=error)
    return request.response_address, response.SerializeToString()
