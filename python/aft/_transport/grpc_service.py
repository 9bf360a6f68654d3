"""The calls of the gRPC port."""

from __future__ import annotations

import importlib
import threading
import time
from collections.abc import Mapping, Sequence
from typing import Any, TypeVar

from google.protobuf.message import DecodeError, Message

from aft._older.ports import REQUEST_HEADERS, Refused, Started, Unanswered, commit_of
from aft._older.steps import Item, Limits, Page, Scan
from aft._protocol.arguments import Lifetime
from aft._protocol.flow import Reply
from aft._transport.targets import Remote, pem_of
from aft._wire import v1_pb2 as v1
from aft.errors import InvalidRequest
from aft.policy import Level
from aft.tokens import encoded_for_start

M = TypeVar("M", bound=Message)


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
        self._stamp = remote.files_stamp()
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

    def interrupt(self) -> None:
        """Cancel the calls in progress. The next call opens another channel."""
        self.close()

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
            stamp = self._remote.files_stamp()
            # A channel keeps its certificates. While a file is missing, the old channel stays in use.
            is_renewed = stamp != self._stamp and len(stamp) >= len(self._stamp)
            if self._channel is None or is_renewed:
                self._channel, self._calls = _channel_to(self._grpc, self._remote), {}
                self._stamp = stamp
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
