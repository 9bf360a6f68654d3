"""The service ``aft.v1.Aft``, with stubs by hand: generated ones would need the newest protobuf."""

from __future__ import annotations

import threading
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, TypeVar

import grpc
from google.protobuf.message import DecodeError, Message

from aft._isolation import Level
from aft._lifetime import Lifetime
from aft._network.service import REQUEST_HEADERS, Refused, Started, Unanswered, commit_of
from aft._network.target import Remote
from aft._requests import Item, Limits, Page, Scan
from aft._wire import grpc_errors_pb2, v1_pb2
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
    """Implements `Service` on one channel, which the first call opens."""

    def __init__(self, remote: Remote) -> None:
        self._remote = remote
        self._metadata = tuple(remote.authorization.items())
        # A signal handler may use the client while the interrupted thread holds the lock.
        self._lock = threading.RLock()
        self._channel: Any = None

    def start(self, id: str | None, after: Sequence[bytes], until: float) -> Started:  # noqa: A002
        request = v1_pb2.StartRequest(id=id, after=map(encoded_for_start, after))
        reply = self._call("Start", request, v1_pb2.StartResponse, until)
        # Without the name of its node, the attempt id is the same as on all other ways.
        return Started(reply.id, reply.attempt.partition("@")[0], reply.node)

    def migrate(self, attempt: str, upstream: str, until: float) -> str:
        request = v1_pb2.MigrateRequest(attempt=attempt, node=upstream)
        return self._call("Migrate", request, v1_pb2.MigrateResponse, until).node

    def get(self, attempt: str | None, keys: Sequence[str], until: float) -> dict[str, Item]:
        reply = self._call(
            "Get", v1_pb2.GetRequest(attempt=attempt, keys=keys), v1_pb2.GetResponse, until
        )
        return {
            entry.key: Item(entry.timestamp_ns, entry.value if entry.HasField("value") else None)
            for entry in reply.entries
        }

    def put(
        self, attempt: str | None, values: Mapping[str, bytes], lifetime: Lifetime, until: float
    ) -> None:
        request = v1_pb2.PutRequest(attempt=attempt)
        for key, value in values.items():
            request.changes.add(
                key=key,
                value=value,
                ttl_ms=lifetime.ttl_ms,
                expires_ms=lifetime.expires_ms,
                deletes=lifetime.deletes,
            )
        self._call("Put", request, v1_pb2.PutResponse, until)

    def scan(self, scan: Scan, until: float) -> Page:
        request = v1_pb2.ScanRequest(
            attempt=scan.attempt,
            prefix=scan.prefix,
            start_after=scan.start_after,
            limit=scan.limit,
            values=scan.values,
            single_page=True,
        )
        # On the wire, a stream of one message is the same as a single reply.
        page = self._call("Scan", request, v1_pb2.ScanResponse, until)
        return Page([(entry.key, entry.value) for entry in page.entries], page.next)

    def commit(self, attempt: str, nodes: Sequence[str], isolation: Level, until: float) -> bytes:
        level = v1_pb2.Isolation.Name(isolation)
        request = v1_pb2.CommitRequest(attempt=attempt, nodes=nodes, isolation=level)
        return commit_of(self._call("Commit", request, v1_pb2.CommitResponse, until).token)

    def abort(self, attempt: str, until: float) -> bytes | None:
        reply = self._call("Abort", v1_pb2.AbortRequest(attempt=attempt), v1_pb2.OutcomeResponse, until)
        return commit_of(reply.token) if reply.committed else None

    def outcome(self, id: str, keep_open: bool, until: float) -> bytes | None:  # noqa: A002
        request = v1_pb2.OutcomeRequest(id=id, keep_open=keep_open)
        reply = self._call("Outcome", request, v1_pb2.OutcomeResponse, until)
        return commit_of(reply.token) if reply.committed else None

    def limits(self, until: float) -> Limits:
        reply = self._call("Limits", v1_pb2.LimitsRequest(), v1_pb2.LimitsResponse, until)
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
        call = self._open().unary_unary(f"/aft.v1.Aft/{name}")
        within_s = until - time.monotonic()
        try:
            metadata = self._metadata + REQUEST_HEADERS.get()
            received = call(request.SerializeToString(), timeout=within_s, metadata=metadata)
            return reply.FromString(received)
        except grpc.RpcError as error:
            raise _error_of(error) from None
        except DecodeError as error:
            raise Unanswered(f"sent a reply that cannot be read: {error}", is_sent=True) from None

    def _open(self) -> Any:
        with self._lock:
            if self._channel is None:
                self._channel = _channel_to(self._remote)
            return self._channel


def _channel_to(remote: Remote) -> Any:
    target = f"dns:///{remote.address}"
    if not remote.has_tls:
        return grpc.insecure_channel(target, _OPTIONS)
    files = (remote.credentials.ca, remote.credentials.key, remote.credentials.cert)
    try:
        contents = [None if path is None else Path(path).read_bytes() for path in files]
    except OSError as error:
        raise Unanswered(f"cannot be asked: {error}", is_sent=False) from None
    return grpc.secure_channel(target, grpc.ssl_channel_credentials(*contents), _OPTIONS)


def _error_of(error: Any) -> Refused | Unanswered:
    """Only an error with the sidecar's details comes from the sidecar."""
    trailers = dict(error.trailing_metadata() or ())
    try:
        status = grpc_errors_pb2.Status.FromString(trailers.get("grpc-status-details-bin", b""))
        for detail in status.details:
            if detail.type_url.endswith("/google.rpc.ErrorInfo"):
                info = grpc_errors_pb2.ErrorInfo.FromString(detail.value)
                if info.domain == "aft":
                    return Refused(info.reason, error.details(), info.metadata)
    except DecodeError:
        pass
    # The library does not say whether the request has left.
    return Unanswered(f"does not answer: {error.code().name}, {error.details()}", is_sent=True)
