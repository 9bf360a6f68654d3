"""Carries requests to the gRPC port."""

from __future__ import annotations

import importlib
import threading
import time
from typing import Any

from google.protobuf.message import DecodeError

from aft._protocol.flow import Reply
from aft._protocol.sidecar import too_old
from aft._transport.service import Refused, Unanswered
from aft._transport.targets import Remote, pem_of
from aft._wire import v1_pb2 as v1
from aft.errors import InvalidRequest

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
        self._call: Any = None
        self._grpc = _grpc(remote)

    def transact(self, message: bytes, until: float) -> Reply:
        try:
            return Reply.FromString(
                self._method()(message, timeout=until - time.monotonic(), metadata=self._metadata)
            )
        except self._grpc.RpcError as error:
            if (reply := dict(error.trailing_metadata() or ()).get("aft-response-bin")) is not None:
                return Reply.FromString(reply)
            if error.code() is self._grpc.StatusCode.UNIMPLEMENTED:
                raise too_old() from None
            raise _error_of(error) from None

    def close(self) -> None:
        channel, self._channel = self._channel, None
        if channel is not None:
            channel.close()

    def interrupt(self) -> None:
        """Cancel the calls in progress. The next call opens another channel."""
        self.close()

    def release_after_fork(self) -> None:
        """Leave this to the library's own handlers of forks."""

    def _method(self) -> Any:
        with self._lock:
            stamp = self._remote.files_stamp()
            # A channel keeps its certificates. While a file is missing, the old channel stays in use.
            is_renewed = stamp != self._stamp and len(stamp) >= len(self._stamp)
            if self._channel is None or is_renewed:
                self._channel = _channel_to(self._grpc, self._remote)
                self._call = self._channel.unary_unary("/aft.v1.Aft/Transact")
                self._stamp = stamp
            return self._call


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
                    return Refused(info.reason, error.details())
    except DecodeError:
        pass
    # The library does not say whether the request has left.
    return Unanswered(f"does not answer: {error.code().name}, {error.details()}", is_sent=True)
