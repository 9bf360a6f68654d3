"""The ZeroMQ sockets of a client: one for answers on each channel, and one for each kind of request."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import zmq

from aft import _ipc
from aft._ipc import IpcDir
from aft._requests import Kind

CONNECT_GRACE_S = 0.05
"""Time for a new ZeroMQ connection, in seconds. Then the client checks whether a sidecar listens."""

LIVENESS_CHECK_S = 0.2
"""Interval of the checks whether the sidecar still runs, while a request waits, in seconds."""

_SOCKET_MODE = 0o660
"""The sidecar may run as another user of the same group, and must be able to connect."""


class ReplySocket:
    """A socket for answers. One request at a time names its address."""

    def __init__(self, context: zmq.Context[Any], directory: IpcDir) -> None:
        self._path = directory.new_reply_path()
        self._pid = os.getpid()
        self.address = f"ipc://{self._path}"
        self.socket: zmq.Socket[Any] = context.socket(zmq.PULL)
        self.socket.linger = 0
        try:
            self.socket.bind(self.address)
            os.chmod(self._path, _SOCKET_MODE)
        except (zmq.ZMQError, OSError) as error:
            self.close()
            why = directory.why_unusable() or f"no socket for answers can be made: {error}"
            raise _ipc.not_sent(why, None) from error

    def is_reachable(self) -> bool:
        """Whether the socket's file still exists. Somebody may have emptied the directory."""
        return os.path.exists(self._path)

    def close(self) -> None:
        """Close the socket and remove its file. Does nothing in a forked process."""
        if self._pid == os.getpid():
            self.socket.close()
            Path(self._path).unlink(missing_ok=True)


def open_request_socket(context: zmq.Context[Any], directory: IpcDir, kind: Kind) -> zmq.Socket[Any]:
    """Open a socket for requests of one kind."""
    socket: zmq.Socket[Any] = context.socket(zmq.PUSH)
    socket.linger = 0
    # Requests must not wait in the socket: a sidecar that starts later would serve them unexpectedly.
    socket.setsockopt(zmq.IMMEDIATE, 1)
    socket.setsockopt(zmq.RECONNECT_IVL, 20)
    socket.setsockopt(zmq.RECONNECT_IVL_MAX, 500)
    socket.connect(f"ipc://{directory.path_of(kind.value)}")
    return socket


def with_max_sockets(context: zmq.Context[Any]) -> zmq.Context[Any]:
    """Let a context open as many sockets as libzmq supports."""
    context.set(zmq.MAX_SOCKETS, context.get(zmq.SOCKET_LIMIT))
    return context
