"""A connection to the sidecar, and its default transport: the socket ``call``."""

import os
import socket
import struct
import threading
from typing import Any, Callable, Dict, Optional

from .._protocol.errors import SidecarAway
from .._protocol.interruptions import is_interruption

#: The kinds of requests that the adapter sends.
PUT, TRANSACT = 3, 8

_REQUEST = struct.Struct(">IIB")
_REPLY = struct.Struct(">II")
_LENGTH_BYTES = 4
_SHORT_BYTES = 32 << 10
_PART_BYTES = 256 << 10
#: The time-outs of a socket. A longer wait receives again, which spares each request the setting.
_SEND_S = 9
_RECEIVE_S = 1
#: The longest path in the address of a Unix socket.
_PATH_BYTES_MAX = 107

#: Work for the time between a request and its reply.
Meanwhile = Optional[Callable[[], None]]


class Connection:
    """Gives each process a socket of its own: a function may fork, and use its library in the child."""

    def __init__(self, new_stream: Callable[[], Any]) -> None:
        #: Makes a `CallStream` or a ``ZeromqStream``.
        self._new_stream = new_stream
        self._by_pid: Dict[int, Any] = {}

    def ask(self, kind: int, message: bytes, timeout_s: float, meanwhile: Meanwhile = None) -> bytes:
        """Return the reply to a request. Raises ``SidecarAway`` if there is no reply."""
        pid = os.getpid()
        stream = self._by_pid.get(pid) or self._by_pid.setdefault(pid, self._new_stream())
        reply: bytes = stream.ask(kind, message, timeout_s, meanwhile)
        return reply


class CallStream:
    """Sends one request at a time. Connects again after a failure, so a late reply is never read."""

    def __init__(self, ipc_dir: str) -> None:
        self._path = os.path.join(ipc_dir, "call")
        self._socket: Optional[socket.socket] = None
        # A function may start threads that share its library.
        self._lock = threading.Lock()

    def ask(self, kind: int, message: bytes, timeout_s: float, meanwhile: Meanwhile) -> bytes:
        """Return the reply to a request. Raises ``SidecarAway`` if there is no reply."""
        frame = _REQUEST.pack(_REQUEST.size - _LENGTH_BYTES + len(message), 0, kind) + message
        with self._lock:
            try:
                stream = self._send(frame)
                if meanwhile is not None:
                    meanwhile()
                return _reply(stream, timeout_s)
            except OSError as error:
                self._close()
                if is_interruption(error):
                    raise
                why = "timed out" if isinstance(error, BlockingIOError) else error
                raise SidecarAway(f"no sidecar answers at {self._path}: {why}") from None
            except BaseException:
                self._close()
                raise

    def _send(self, frame: bytes) -> socket.socket:
        if self._socket is not None:
            try:
                self._socket.sendall(frame)
                return self._socket
            except (BrokenPipeError, ConnectionResetError) as error:
                if is_interruption(error):
                    raise
                # A sidecar that has closed the connection has not got the whole request.
                self._close()
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._socket.setblocking(True)
        # The kernel keeps the time. Python would poll before each read and write.
        for option, seconds in (socket.SO_SNDTIMEO, _SEND_S), (socket.SO_RCVTIMEO, _RECEIVE_S):
            self._socket.setsockopt(socket.SOL_SOCKET, option, struct.pack("ll", seconds, 0))
        connect(self._socket, self._path)
        self._socket.sendall(frame)
        return self._socket

    def _close(self) -> None:
        stream, self._socket = self._socket, None
        if stream is not None:
            stream.close()


def connect(stream: socket.socket, path: str) -> None:
    """Connect to a Unix socket, however long its path is."""
    if len(os.fsencode(path)) <= _PATH_BYTES_MAX:
        stream.connect(path)
        return
    # A short relative path can be too long once it is absolute.
    file = os.open(path, os.O_PATH)
    try:
        stream.connect(f"/proc/self/fd/{file}")
    finally:
        os.close(file)


def _reply(stream: socket.socket, timeout_s: float) -> bytes:
    # No other reply can follow, so one read takes a short reply whole.
    start = _receive(stream, _SHORT_BYTES, timeout_s)
    while len(start) < _REPLY.size:
        start += _receive(stream, _SHORT_BYTES, timeout_s)
    parts = [start[_REPLY.size :]]
    missing = _LENGTH_BYTES + _REPLY.unpack_from(start)[0] - len(start)
    while missing:
        parts.append(_receive(stream, min(missing, _PART_BYTES), timeout_s))
        missing -= len(parts[-1])
    return b"".join(parts)


def _receive(stream: socket.socket, size_max: int, timeout_s: float) -> bytes:
    """Return the next bytes. Raises ``BlockingIOError`` after ``timeout_s`` of silence."""
    while True:
        try:
            received = stream.recv(size_max)
        except BlockingIOError as error:
            timeout_s -= _RECEIVE_S
            if timeout_s <= 0 or is_interruption(error):
                raise
            continue
        if not received:
            raise ConnectionError("the sidecar closed the connection")
        return received
