# Generated from aio/_zmq_channels.py by tools/generate_blocking.py. Do not edit.
"""Channels to the original AFT, which has no socket ``call``.

The original has a ZeroMQ socket for each kind of request, and sends the answer to a socket of the
client.
"""

from __future__ import annotations

import time
from typing import Any

import zmq

from aft import _ipc, _wait
from aft._channels import Channel
from aft._ipc import CALL, Endpoint, IpcDir
from aft._requests import ORIGINAL_KINDS, Kind, Request
from aft._zmq_sockets import (
    CONNECT_GRACE_S,
    LIVENESS_CHECK_S,
    ReplySocket,
    open_request_socket,
    with_max_sockets,
)


class ZmqChannel(Channel):
    """A ZeroMQ socket for answers. All channels of a client share its sockets for requests."""

    def __init__(self, directory: IpcDir, request_sockets: RequestSockets) -> None:
        self._directory = directory
        self._reply_socket = ReplySocket(request_sockets.context, directory)
        self._request_sockets = request_sockets
        self._endpoint: Endpoint | None = None

    def serves(self, endpoint: Endpoint) -> bool:
        return endpoint.name != CALL and self._reply_socket.is_reachable()

    def send(self, request: Request[Any], endpoint: Endpoint, until: float) -> None:
        self._endpoint = endpoint
        self._request_sockets.send(request, self._reply_socket.address, until)

    def receive(self, request: Request[Any], until: float) -> bytes | None:
        while (now := time.monotonic()) < until:
            check_at = min(until, now + LIVENESS_CHECK_S)
            message = _wait.receive(self._reply_socket.socket, check_at)
            if message is not None:
                return message
            if self._endpoint is not None and self._directory.is_gone(self._endpoint):
                raise self._directory.ended(request.transaction_id)
        return None

    def close(self) -> None:
        self._reply_socket.close()

    def release_after_fork(self) -> None:
        # A forked process must not touch its parent's ZeroMQ sockets.
        pass


class RequestSockets:
    """One ZeroMQ socket for each kind of request, shared by all channels of a client."""

    def __init__(self, directory: IpcDir) -> None:
        self.context = with_max_sockets(zmq.Context())
        self._directory = directory
        self._sockets: dict[Kind, zmq.Socket[Any]] = {}
        self._locks: dict[Kind, _wait.Lock] = {kind: _wait.Lock() for kind in ORIGINAL_KINDS}

    def send(self, request: Request[Any], reply_to: str, until: float) -> None:
        """Send a request whose answer goes to ``reply_to``; raises as `Channel.send` does."""
        kind = request.kind
        message = request.encode(reply_to)
        if not _wait.acquire(self._locks[kind], until):
            raise _ipc.not_sent("the sidecar takes no requests", request.transaction_id)
        try:
            if kind not in self._sockets:
                self._sockets[kind] = open_request_socket(self.context, self._directory, kind)
            why = self._send(self._sockets[kind], message, kind, until)
        except zmq.ZMQError as error:
            why = f"the request cannot be sent: {error}"
        finally:
            self._locks[kind].release()
        if why is not None:
            raise self._directory.absent(why, request.transaction_id)

    def _send(self, socket: zmq.Socket[Any], message: bytes, kind: Kind, until: float) -> str | None:
        """Send a message. Returns the reason if that fails."""
        if _wait.send(socket, message, min(until, time.monotonic() + CONNECT_GRACE_S)):
            return None
        why = self._directory.why_unreachable(kind.value)
        if why is None and _wait.send(socket, message, until):
            return None
        return why or "the sidecar takes no requests"

    def close(self) -> None:
        """Close all sockets. No request may be in progress."""
        for request_socket in self._sockets.values():
            request_socket.close()
        self._sockets.clear()
        self.context.term()
