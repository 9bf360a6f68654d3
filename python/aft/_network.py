"""Carries the requests of a blocking client over gRPC or HTTP, for any number of threads.

Each service takes batched requests, and has the calls that an older sidecar needs for single steps.
"""

from __future__ import annotations

import contextlib
import importlib
import json
import select
import ssl
import threading
import time
from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping, Sequence
from contextvars import ContextVar
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any, TypeVar
from urllib.parse import quote, urlencode

from google.protobuf.message import DecodeError, Message

from aft._adapter import spell_out
from aft._encoding import Sendable, parsed, serialized
from aft._ipc import is_from_signal_handler
from aft._ports import Refused, Service, Started, Unanswered, answer_by, commit_of
from aft._process import PerProcess
from aft._protocol import (
    Bounds,
    Lifetime,
    NeedsId,
    Reply,
    is_anonymous_write,
    refusal,
    too_large,
    unanswered,
)
from aft._steps import (
    Item,
    Kind,
    Limits,
    Page,
    Scan,
    SingleStep,
)
from aft._transports import HELLO, Remote, Transport, pem_of
from aft._wire import v1_pb2 as v1
from aft.errors import AccessDenied, AftError, InvalidRequest, SidecarUnavailable, Unsupported, quoted
from aft.policy import Level
from aft.tokens import encoded_for_start

T = TypeVar("T")
M = TypeVar("M", bound=Message)

_PROTOBUF = "application/x-protobuf"

_BEFORE_TRANSACTIONS = (
    "UNAUTHENTICATED",
    "FORBIDDEN",
    "INVALID",
    "TOO_LARGE",
    "OVERLOADED",
    "UNSUPPORTED",
)
"""With these codes, the port itself has refused a request, and the request has had no effect."""

_TIMER_SLACK_S = 0.01
"""A time-out of gRPC can end this much before its deadline, in seconds."""


REQUEST_HEADERS: ContextVar[tuple[tuple[str, str], ...]] = ContextVar("aft_headers", default=())
"""The headers that name the trace and the branch of the request in progress."""


class NetworkTransport(Transport):
    """The connections of one client. A forked process makes connections of its own."""

    def __init__(self, remote: Remote) -> None:
        super().__init__()
        self._remote, self._address = remote, remote.name
        kind = HttpService if remote.scheme.startswith("http") else GrpcService
        #: The service, and an entry for each request in progress. A signal handler may use both.
        self._connected: PerProcess[tuple[Service, set[object]]] = PerProcess(
            lambda: (kind(remote), set()), lambda connected: connected[0].release_after_fork()
        )
        self._is_closed = False
        #: The sidecar has refused the batched request.
        self._is_older = False
        self._step_limits: Limits | None = None
        #: A sidecar has answered at this address, so the client waits for it when it is gone.
        self._has_answered = False
        # Refuses unusable credentials now.
        self._connected.get()

    @property
    def address(self) -> str:
        return self._address

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle without the connections: the receiver opens its own."""
        return type(self), (self._remote,)

    def transact(self, request: Sendable, within_s: float) -> Reply:
        if is_anonymous_write(parsed(request)):
            raise NeedsId
        until, reply = time.monotonic() + within_s, None
        try:
            if self.limits is None and not self._is_older:
                reply = self._use(lambda service: self._greet(service, until), until, is_sent=False)
            if reply is None and not self._is_older:
                reply = self._use(
                    lambda service: self._send(service, request, until), until, is_sent=True
                )
        except SidecarUnavailable as error:
            raise unanswered(error, parsed(request)) from None
        return spell_out(self, parsed(request), within_s) if reply is None else reply

    def _greet(self, service: Service, until: float) -> Reply | None:
        """Ask for the limits. Returns the reply only if it is a refusal."""
        reply = self._send(service, HELLO, until)
        if reply is None or not reply.HasField("limits"):
            return reply
        self.limits = Bounds(reply.limits)
        self.keep_id(reply.next_id)
        return None

    def _send(self, service: Service, request: Sendable, until: float) -> Reply | None:
        message, limits = bytes(serialized(request)), self.limits
        if limits is not None and len(message) > limits.message_bytes_max:
            return too_large(len(message), limits)
        try:
            reply = service.transact(message, until)
        except Refused as refused:
            if refused.code not in _BEFORE_TRANSACTIONS:
                raise
            return refusal(refused.code, "", refused.detail)
        if reply is None:
            self._is_older, self.limits = True, None
        return reply

    def ask(self, request: SingleStep[T], within_s: float) -> T:
        if request.is_autocommit_write:
            raise NeedsId
        until = time.monotonic() + within_s
        headers = {"traceparent": request.traceparent, "aft-branch": request.branch}
        outer = REQUEST_HEADERS.set(tuple((name, str(text)) for name, text in headers.items() if text))
        try:
            if request.needs_limits:
                limits = self._step_limits or self._use(
                    lambda service: service.limits(until), until, False
                )
                self._step_limits = limits
                request.check_limits(limits)
            answer: T = self._use(
                lambda service: answer_by(service, request, until), until, is_sent=True
            )
            return answer
        except AccessDenied as denied:
            if request.kind not in (Kind.COMMIT, Kind.ABORT):
                raise
            # An earlier copy of the commit may have taken effect, so this must not end its repetition.
            raise self._unavailable(f"answers {denied.code}: {denied.message}", is_sent=False) from None
        finally:
            REQUEST_HEADERS.reset(outer)

    def _use(self, call: Callable[[Service], T], until: float, is_sent: bool) -> T:
        """Make a call of the service. ``is_sent`` says whether it carries the caller's own request."""
        (service, running), this = self._connected.get(), object()
        try:
            running.add(this)
            if self._is_closed:
                raise InvalidRequest("the client is closed")
            result = call(service)
            self._has_answered = True
            return result
        except Refused as refused:
            raise self._error(refused, is_sent) from None
        except DecodeError as error:
            raise self._unavailable(f"sent a reply that cannot be read: {error}", is_sent) from None
        except Unanswered as silence:
            # The next sidecar at this address may have another version and other limits.
            self.limits, self._step_limits, self._is_older = None, None, False
            gone = self._unavailable(str(silence), is_sent and silence.is_sent)
            # A sidecar that has ended refuses or closes connections. Silence has other causes.
            gone.is_restart = self._has_answered and time.monotonic() < until - _TIMER_SLACK_S
            raise gone from None
        finally:
            running.discard(this)
            if self._is_closed:
                self.close()

    def _error(self, refused: Refused, is_sent: bool) -> AftError:
        error: AftError
        if refused.code == "UNSUPPORTED":
            error = Unsupported(refused.detail)
        elif refused.code in ("UNAUTHENTICATED", "FORBIDDEN"):
            error = AccessDenied(refused.detail)
            error.code = refused.code
        else:
            error = self._unavailable(f"answers {refused.code}: {refused.detail}", is_sent)
            # The ports of a sidecar stay open a little longer than its node works.
            error.is_restart = refused.code == "SIDECAR_UNAVAILABLE"
        return error

    def _unavailable(self, why: str, is_sent: bool) -> SidecarUnavailable:
        error = SidecarUnavailable(f"the sidecar at {self._remote} {why}", None, is_sent)
        error.hint = "check the URL and the credentials, and that the sidecar runs with --grpc or --http"
        return error

    def close(self) -> None:
        self._is_closed = True
        connected = self._connected.existing()
        if connected is not None and not connected[1]:
            connected[0].close()

    def __del__(self) -> None:
        # At its very end, the interpreter sets the globals of modules to None.
        if hasattr(self, "_connected") and PerProcess is not None:
            self.close()


_OPTIONS = (
    # The limits of the sidecar bound its replies.
    ("grpc.max_receive_message_length", -1),
    # An error quotes a key, which may be long.
    ("grpc.max_metadata_size", 1 << 20),
    # By default, a channel would wait up to 2 minutes before it finds a restarted sidecar.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    # Otherwise, all clients of a process would share one connection, and its limits.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_http_proxy", 0),
)


class GrpcService:
    """One channel, which the first call opens. Generated stubs would need the newest protobuf."""

    def __init__(self, remote: Remote) -> None:
        self._remote = remote
        self._metadata = tuple(remote.authorization.items())
        # A signal handler may use the client while the interrupted thread holds the lock.
        self._lock = threading.RLock()
        self._channel: Any = None
        self._calls: dict[str, Any] = {}
        self._grpc = _grpc(remote)

    def transact(self, message: bytes, until: float) -> Reply | None:
        """Send a batched request; ``None`` if the sidecar is too old for it."""
        try:
            return Reply.FromString(
                self._method("Transact")(
                    message, timeout=until - time.monotonic(), metadata=self._metadata
                )
            )
        except self._grpc.RpcError as error:
            if (reply := dict(error.trailing_metadata() or ()).get("aft-response-bin")) is not None:
                return Reply.FromString(reply)
            if error.code() is self._grpc.StatusCode.UNIMPLEMENTED:
                return None
            raise _error_of(error) from None

    def start(self, id: str | None, after: Sequence[bytes], until: float) -> Started:  # noqa: A002
        request = v1.StartRequest(id=id, after=map(encoded_for_start, after))
        reply = self._call("Start", request, v1.StartResponse, until)
        # Without the name of its node, the attempt id is the same as on all other ways.
        return Started(reply.id, reply.attempt.partition("@")[0], reply.node)

    def migrate(self, attempt: str, upstream: str, until: float) -> str:
        request = v1.MigrateRequest(attempt=attempt, node=upstream)
        return self._call("Migrate", request, v1.MigrateResponse, until).node

    def get(self, attempt: str | None, keys: Sequence[str], until: float) -> dict[str, Item]:
        reply = self._call("Get", v1.GetRequest(attempt=attempt, keys=keys), v1.GetResponse, until)
        return {
            entry.key: Item(entry.timestamp_ns, entry.value if entry.HasField("value") else None)
            for entry in reply.entries
        }

    def put(
        self, attempt: str | None, values: Mapping[str, bytes], lifetime: Lifetime, until: float
    ) -> None:
        request = v1.PutRequest(attempt=attempt)
        for key, value in values.items():
            request.changes.add(key=key, value=value, **lifetime)
        self._call("Put", request, v1.PutResponse, until)

    def scan(self, scan: Scan, until: float) -> Page:
        request = v1.ScanRequest(
            attempt=scan.attempt,
            prefix=scan.prefix,
            start_after=scan.start_after,
            limit=scan.limit,
            values=scan.values,
            single_page=True,
        )
        # On the wire, a stream of one message is the same as a single reply.
        page = self._call("Scan", request, v1.ScanResponse, until)
        return Page([(entry.key, entry.value) for entry in page.entries], page.next)

    def commit(self, attempt: str, nodes: Sequence[str], isolation: Level, until: float) -> bytes:
        level = v1.Isolation.Name(isolation)
        request = v1.CommitRequest(attempt=attempt, nodes=nodes, isolation=level)
        return commit_of(self._call("Commit", request, v1.CommitResponse, until).token)

    def abort(self, attempt: str, until: float) -> bytes | None:
        reply = self._call("Abort", v1.AbortRequest(attempt=attempt), v1.OutcomeResponse, until)
        return commit_of(reply.token) if reply.committed else None

    def outcome(self, id: str, keep_open: bool, until: float) -> bytes | None:  # noqa: A002
        request = v1.OutcomeRequest(id=id, keep_open=keep_open)
        reply = self._call("Outcome", request, v1.OutcomeResponse, until)
        return commit_of(reply.token) if reply.committed else None

    def limits(self, until: float) -> Limits:
        reply = self._call("Limits", v1.LimitsRequest(), v1.LimitsResponse, until)
        return Limits(
            reply.message_bytes_max,
            reply.value_bytes_max,
            reply.isolation,
            reply.isolation_detail,
            reply.scans,
            reply.version,
            reply.keys_max,
            reply.retry_window_ms,
        )

    def close(self) -> None:
        channel, self._channel = self._channel, None
        if channel is not None:
            channel.close()

    def release_after_fork(self) -> None:
        """Leave this to the library's own handlers of forks."""

    def _call(self, name: str, request: Message, reply: type[M], until: float) -> M:
        call = self._method(name)
        within_s = until - time.monotonic()
        try:
            metadata = self._metadata + REQUEST_HEADERS.get()
            received = call(request.SerializeToString(), timeout=within_s, metadata=metadata)
            return reply.FromString(received)
        except self._grpc.RpcError as error:
            raise _error_of(error) from None

    def _method(self, name: str) -> Any:
        with self._lock:
            if self._channel is None:
                self._channel, self._calls = _channel_to(self._grpc, self._remote), {}
            if name not in self._calls:
                self._calls[name] = self._channel.unary_unary(f"/aft.v1.Aft/{name}")
            return self._calls[name]


def _grpc(remote: Remote) -> Any:
    try:
        return importlib.import_module("grpc")
    except ImportError as error:
        why = f"{remote} needs the package grpcio: install it, or use the sidecar's --http ({error})"
        raise InvalidRequest(why) from error


def _channel_to(grpc: Any, remote: Remote) -> Any:
    target = f"dns:///{remote.address}"
    if not remote.has_tls:
        return grpc.insecure_channel(target, _OPTIONS)
    files = (remote.credentials.ca, remote.credentials.key, remote.credentials.cert)
    try:
        contents = [None if path is None else pem_of(path) for path in files]
    except OSError as error:
        raise Unanswered(f"cannot be asked: {error}", is_sent=False) from None
    return grpc.secure_channel(target, grpc.ssl_channel_credentials(*contents), _OPTIONS)


def _error_of(error: Any) -> Refused | Unanswered:
    """Only an error with the sidecar's details comes from the sidecar."""
    trailers = dict(error.trailing_metadata() or ())
    try:
        status = v1.Status.FromString(trailers.get("grpc-status-details-bin", b""))
        for detail in status.details:
            if detail.type_url.endswith("/google.rpc.ErrorInfo"):
                info = v1.ErrorInfo.FromString(detail.value)
                if info.domain == "aft":
                    return Refused(info.reason, error.details(), info.metadata)
    except DecodeError:
        pass
    # The library does not say whether the request has left.
    return Unanswered(f"does not answer: {error.code().name}, {error.details()}", is_sent=True)


IDLE_CONNECTIONS_MAX = 16
"""How many idle connections stay open."""


IDLE_S = 30.0
"""How long an idle connection is used again, in seconds. The sidecar closes it after 60 s."""


READ_BYTES = 1 << 20
"""The most bytes that are read between two looks at the deadline."""


class Connections:
    """The connections to one port. No request is ever repeated here."""

    def __init__(self, remote: Remote) -> None:
        self._remote = remote
        self._tls = _tls_context(remote) if remote.has_tls else None
        self._headers = remote.authorization
        #: Each with the time of its last use. `append` and `pop` need no lock.
        self._idle: list[tuple[HTTPConnection, float]] = []

    def exchange(
        self, path: str, body: bytes | None, until: float, media: str
    ) -> tuple[int, str, bytes]:
        """Send a POST, or a GET if there is no body. Returns status, media type and body."""
        connection, is_sent, is_reusable = self._take_idle() or self._new(), False, False
        try:
            if connection.sock is None:
                connection.timeout = _left_s(until)
                connection.connect()
            is_sent = True
            response = self._request(connection, path, body, until, media)
            is_reusable = connection.sock is not None and len(self._idle) < IDLE_CONNECTIONS_MAX
            return response
        except (OSError, HTTPException) as error:
            if isinstance(error, OSError) and _is_interruption(error, until):
                raise
            what = "does not answer" if is_sent else "cannot be reached"
            raise Unanswered(f"{what}: {error!r}", is_sent=is_sent) from None
        finally:
            if is_reusable:
                self._idle.append((connection, time.monotonic()))
            else:
                connection.close()

    def close(self) -> None:
        """Close the idle connections."""
        with contextlib.suppress(IndexError):
            while True:
                self._idle.pop()[0].close()

    def _request(
        self, connection: HTTPConnection, path: str, body: bytes | None, until: float, media: str
    ) -> tuple[int, str, bytes]:
        stream = connection.sock
        stream.settimeout(_left_s(until))
        # The sidecar may refuse a request before it has read the body. Its response then says why.
        with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
            headers = {"content-type": media, **self._headers, **dict(REQUEST_HEADERS.get())}
            connection.request("GET" if body is None else "POST", path, body, headers)
        stream.settimeout(_left_s(until))
        with connection.getresponse() as response:
            parts = []
            while response.length != 0 and not response.isclosed():
                stream.settimeout(_left_s(until))
                parts.append(response.read1(READ_BYTES))
            return response.status, response.getheader("content-type", ""), b"".join(parts)

    def _take_idle(self) -> HTTPConnection | None:
        with contextlib.suppress(IndexError):
            while True:
                connection, used = self._idle.pop()
                if time.monotonic() < used + IDLE_S and not _has_ended(connection):
                    return connection
                connection.close()
        return None

    def _new(self) -> HTTPConnection:
        if self._tls is None:
            return HTTPConnection(self._remote.host, self._remote.port)
        return HTTPSConnection(self._remote.host, self._remote.port, context=self._tls)


def _tls_context(remote: Remote) -> ssl.SSLContext:
    given = remote.credentials
    try:
        authorities = None if given.ca is None else pem_of(given.ca).decode("ascii", "ignore")
        context = ssl.create_default_context(cadata=authorities if authorities != "" else " ")
        if given.cert is not None:
            context.load_cert_chain(given.cert, given.key)
    except (OSError, ValueError) as error:
        raise InvalidRequest(f"the files of the credentials cannot be used: {error}") from None
    return context


def _has_ended(connection: HTTPConnection) -> bool:
    """Whether the server has closed an idle connection: only then is there something to read."""
    if not hasattr(select, "poll"):
        # The libraries for green threads remove it.
        return bool(select.select([connection.sock], [], [], 0)[0])
    poll = select.poll()
    poll.register(connection.sock, select.POLLIN)
    return bool(poll.poll(0))


def _is_interruption(error: OSError, until: float) -> bool:
    """Whether a signal handler has raised the error."""
    is_of_the_network = isinstance(error, (HTTPException, ssl.SSLError)) or error.errno is not None
    return not is_of_the_network and is_from_signal_handler(error, until)


def _left_s(until: float) -> float:
    left_s = until - time.monotonic()
    if left_s <= 0:
        raise TimeoutError("timed out")
    return left_s


PATH_BYTES_MAX = 60_000
"""The sidecar refuses a request whose head has more than 64 KiB."""


class HttpService:
    """The HTTP port. The keys of single steps travel in JSON, because a path cannot hold all of them."""

    def __init__(self, remote: Remote) -> None:
        self._connections = Connections(remote)

    def transact(self, message: bytes, until: float) -> Reply | None:
        """Send a batched request; ``None`` if the sidecar is too old for it."""
        status, media, received = self._connections.exchange("/v1/transact", message, until, _PROTOBUF)
        if media.startswith(_PROTOBUF):
            return Reply.FromString(received)
        if status in (404, 405) and media.startswith("application/problem+json"):
            return None
        return _read(status if status >= 400 else 0, received, _nothing)

    def start(self, id: str | None, after: Sequence[bytes], until: float) -> Started:  # noqa: A002
        body = {"after": list(map(encoded_for_start, after)), **({} if id is None else {"id": id})}
        return self._call("/v1/transactions", body, until, _started)

    def migrate(self, attempt: str, upstream: str, until: float) -> str:
        body = {"attempt": attempt, "node": upstream}
        return self._call("/v1/migrations", body, until, lambda reply: str(reply["node"]))

    def get(self, attempt: str | None, keys: Sequence[str], until: float) -> dict[str, Item]:
        body = {"keys": list(keys), "reserved": True}
        return self._call(_path(attempt, "read"), body, until, _items)

    def put(
        self, attempt: str | None, values: Mapping[str, bytes], lifetime: Lifetime, until: float
    ) -> None:
        changes = [_change(key, value, lifetime) for key, value in values.items()]
        self._call(_path(attempt, "write"), {"changes": changes, "reserved": True}, until, _nothing)

    def scan(self, scan: Scan, until: float) -> Page:
        query = {"prefix": scan.prefix, "limit": scan.limit, "values": json.dumps(scan.values)}
        query |= {"start_after": scan.start_after} if scan.start_after else {}
        path = f"{_path(scan.attempt, 'keys')}?reserved=true&{urlencode(query)}"
        if len(path) > PATH_BYTES_MAX:
            why = f"the keys that bound the page need a URL of over {PATH_BYTES_MAX} bytes: use gRPC"
            raise Refused("TOO_LARGE", why, {})
        return self._call(path, None, until, _page)

    def commit(self, attempt: str, nodes: Sequence[str], isolation: Level, until: float) -> bytes:
        body = {"isolation": isolation.isolation, "nodes": list(nodes)}
        path = _path(attempt, "commit")
        return self._call(path, body, until, lambda reply: commit_of(reply["session_token"]))

    def abort(self, attempt: str, until: float) -> bytes | None:
        # After a commit, the response is the error ALREADY_COMMITTED.
        return self._call(_path(attempt, "abort"), {}, until, _nothing)

    def outcome(self, id: str, keep_open: bool, until: float) -> bytes | None:  # noqa: A002
        return self._call("/v1/outcomes", {"id": id, "keep_open": keep_open}, until, _commit)

    def limits(self, until: float) -> Limits:
        return self._call("/v1/limits", None, until, _limits)

    def close(self) -> None:
        self._connections.close()

    def release_after_fork(self) -> None:
        # Closing a copy of a socket sends nothing, so the parent can go on.
        self._connections.close()

    def _call(self, path: str, body: object, until: float, read: Callable[[Any], T]) -> T:
        """Send a POST, or a GET if ``body`` is ``None``. ``read`` gets the JSON of a success."""
        sent = None if body is None else json.dumps(body, ensure_ascii=False).encode()
        status, _, received = self._connections.exchange(path, sent, until, "application/json")
        return _read(status, received, read)


def _read(status: int, received: bytes, read: Callable[[Any], T]) -> T:
    """Read the JSON of a response, or raise its problem."""
    try:
        document: Any = None if status == 204 else json.loads(received)
        if status in {200, 201, 204}:
            return read(document)
        if document["type"] == f"urn:aft:error:{document['code']}":
            raise Refused(document["code"], document["detail"], document)
    except (ValueError, LookupError, TypeError, AttributeError):
        pass
    # A proxy, or another server, has answered.
    raise Unanswered(f"does not answer: status {status}, {quoted(received)}", is_sent=True)


def _path(attempt: str | None, last: str) -> str:
    return f"/v1/{last}" if attempt is None else f"/v1/transactions/{quote(attempt, safe='')}/{last}"


def _change(key: str, value: bytes, lifetime: Lifetime) -> dict[str, Any]:
    change: dict[str, Any] = {
        "key": key,
        "value": None if lifetime.get("deletes") else b64encode(value).decode(),
    }
    if "ttl_ms" in lifetime:
        # The sidecar rounds down, and a float can lie just below the exact number of milliseconds.
        change["ttl"] = (lifetime["ttl_ms"] + 0.5) / 1000
    if "expires_ms" in lifetime:
        change["expires_ms"] = lifetime["expires_ms"]
    return change


def _nothing(reply: Any) -> None:
    if reply is not None:
        raise ValueError


def _started(reply: Any) -> Started:
    return Started(reply["id"], reply["attempt"], reply["node"])


def _items(reply: Any) -> dict[str, Item]:
    return {
        one["key"]: Item(value=None if one["value"] is None else b64decode(one["value"]))
        for one in reply["values"]
    }


def _page(reply: Any) -> Page:
    items = [(one["key"], b64decode(one.get("value", ""))) for one in reply["keys"]]
    return Page(items, reply.get("next", ""))


def _commit(reply: Any) -> bytes | None:
    return commit_of(reply["session_token"]) if reply["committed"] else None


def _limits(reply: Any) -> Limits:
    return Limits(
        reply["message_bytes_max"],
        reply["value_bytes_max"],
        Level.parse(reply["isolation"]),
        reply["isolation_detail"],
        reply["scans"],
        reply["version"],
        reply["keys_max"],
        reply["retry_window_ms"],
    )
