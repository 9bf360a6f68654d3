"""The sidecar's ZeroMQ sockets. They take the messages of the socket ``call``, in other frames."""

import glob
import os
import socket
import struct
import threading
import time
import uuid
from typing import Any, Dict, Optional

import zmq
from zmq.utils.monitor import recv_monitor_message

from .._protocol import wire
from .._protocol.errors import SidecarAway
from .._protocol.interruptions import is_interruption, suppress_own
from .connection import PUT, TRANSACT, Meanwhile

_SOCKET_NAMES = {PUT: "put", TRANSACT: "transact"}
#: The number of a request to ``transact``, and the length of its reply address.
_HEADER = struct.Struct(">IB")
_NUMBER_BYTES = 4
_REPLY_PREFIX, _NAME_DIGITS = "cloudburst-", 16
#: The sidecar may run as another user of the same group.
_REPLY_MODE = 0o660
#: A younger socket may not listen yet.
_NEW_SOCKET_S = 10.0
_SEND_MS = 9000
#: The threads of a parent's context do not exist in its child.
_contexts: Dict[int, Any] = {}


class ZeromqStream:
    """Sends one request at a time. Connects again after a failure, so a late reply is never read."""

    def __init__(self, ipc_dir: str) -> None:
        self._ipc_dir = os.path.abspath(ipc_dir)
        self._channels: Dict[int, _Channel] = {}
        # A function may start threads that share its library.
        self._lock = threading.Lock()

    def ask(self, kind: int, message: bytes, timeout_s: float, meanwhile: Meanwhile) -> bytes:
        """Return the reply to a request. Raises ``SidecarAway`` if there is no reply."""
        path = os.path.join(self._ipc_dir, _SOCKET_NAMES[kind])
        with self._lock:
            try:
                # A sidecar that has closed the connection has not got the request.
                if not (kind in self._channels and self._channels[kind].send(kind, message)):
                    self._close(kind)
                    self._channels[kind] = _Channel()
                    self._channels[kind].open(path)
                    if not self._channels[kind].send(kind, message):
                        raise ConnectionError("the sidecar closed the connection")
                if meanwhile is not None:
                    meanwhile()
                reply = self._channels[kind].receive(timeout_s)
            except (OSError, zmq.ZMQError) as error:
                self._close(kind)
                if isinstance(error, OSError) and is_interruption(error):
                    raise
                raise SidecarAway(f"no sidecar answers at {path}: {error}") from None
            except BaseException:
                self._close(kind)
                raise
        return reply[_NUMBER_BYTES:] if kind == TRANSACT else reply

    def _close(self, kind: int) -> None:
        if kind in self._channels:
            self._channels.pop(kind).close()


class _Channel:
    """One connection to a socket of the sidecar, and a socket for the replies."""

    def __init__(self) -> None:
        context = _contexts.get(os.getpid()) or _contexts.setdefault(os.getpid(), zmq.Context())
        self._requests = context.socket(zmq.PUSH)
        # ZeroMQ would keep a request for the next sidecar, long after its sender has given it up.
        self._requests.immediate = 1
        self._requests.reconnect_ivl = -1
        self._replies = context.socket(zmq.PULL)
        self._requests.linger = self._replies.linger = 0
        # Only these events show that the sidecar is dead.
        events = zmq.EVENT_CONNECTED | zmq.EVENT_CLOSED | zmq.EVENT_DISCONNECTED
        self._events = self._requests.get_monitor_socket(events, f"inproc://{uuid.uuid4().hex}")
        self._poller = zmq.Poller()
        self._poller.register(self._replies, zmq.POLLIN)
        self._poller.register(self._events, zmq.POLLIN)
        self._reply_path: Optional[str] = None

    def open(self, path: str) -> None:
        self._requests.connect(f"ipc://{path}")
        if not self._events.poll(_SEND_MS):
            raise TimeoutError("timed out")
        if recv_monitor_message(self._events)["event"] != zmq.EVENT_CONNECTED:
            raise ConnectionRefusedError("no process listens there")
        self._poller.register(self._requests, zmq.POLLOUT)
        # The handshake ends with room for a message, or with the end of the connection.
        self._poller.poll(_SEND_MS)
        self._poller.unregister(self._requests)
        self._reply_path = new_reply_path(os.path.dirname(path))
        bind_replies(self._replies, self._reply_path)

    def send(self, kind: int, message: bytes) -> bool:
        """Send a request. Returns ``False`` if the connection has ended before."""
        address = f"ipc://{self._reply_path}"
        if kind == TRANSACT:
            # A failure ends the channel, so no reply needs a number to find its request.
            frame = _HEADER.pack(0, len(address.encode())) + address.encode() + message
        else:
            frame = message + wire.KeyRequest(response_address=address).SerializeToString()
        if self._events.getsockopt(zmq.EVENTS) & zmq.POLLIN:
            return False
        try:
            self._requests.send(frame, zmq.DONTWAIT)
        except zmq.Again:
            return False
        return True

    def receive(self, timeout_s: float) -> bytes:
        ready = dict(self._poller.poll(round(1000 * timeout_s)))
        if self._replies not in ready:
            raise ConnectionError("the sidecar closed the connection" if ready else "timed out")
        reply: bytes = self._replies.recv()
        return reply

    def close(self) -> None:
        self._requests.disable_monitor()
        for one in (self._events, self._requests, self._replies):
            one.close(linger=0)
        if self._reply_path is not None:
            with suppress_own(OSError):
                os.unlink(self._reply_path)


def new_reply_path(directory: str) -> str:
    """Choose the path of a socket for replies, in the sidecar's directory."""
    return os.path.join(directory, _REPLY_PREFIX + uuid.uuid4().hex[:_NAME_DIGITS])


def bind_replies(replies: Any, path: str) -> None:
    """Bind a socket so that the sidecar can send to it."""
    _remove_dead_sockets(os.path.dirname(path))
    replies.bind(f"ipc://{path}")
    os.chmod(path, _REPLY_MODE)


def _remove_dead_sockets(directory: str) -> None:
    """Remove the reply sockets of executors that were killed, and of the children of functions."""
    for path in glob.glob(
        os.path.join(glob.escape(directory), _REPLY_PREFIX + "[0-9a-f]" * _NAME_DIGITS)
    ):
        with suppress_own(OSError), socket.socket(socket.AF_UNIX) as probe:
            probe.setblocking(False)
            try:
                if os.stat(path).st_mtime < time.time() - _NEW_SOCKET_S:
                    probe.connect(path)
            except ConnectionRefusedError:
                os.unlink(path)
