"""A connection to the sidecar's socket ``call``."""

import contextlib
import os
import socket
import struct
import threading
from typing import Dict, Optional

from ._errors import SidecarAway

_REQUEST = struct.Struct(">IIB")
_REPLY = struct.Struct(">II")
_LENGTH_BYTES = 4
_SHORT_BYTES = 32 << 10


class Connection:
    """Gives each process a socket of its own: a function may fork, and use its library in the child."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._by_pid: Dict[int, _Stream] = {}

    def ask(self, kind: int, message: bytes, timeout_s: float) -> bytes:
        """Return the reply to a request. Raises ``SidecarAway`` if there is no reply."""
        pid = os.getpid()
        stream = self._by_pid.get(pid) or self._by_pid.setdefault(pid, _Stream(self._path))
        return stream.ask(kind, message, timeout_s)


class _Stream:
    """Sends one request at a time. Connects again after a failure, so a late reply is never read."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._socket: Optional[socket.socket] = None
        self._timeout_s = 0.0
        # A function may start threads that share its library.
        self._lock = threading.Lock()

    def ask(self, kind: int, message: bytes, timeout_s: float) -> bytes:
        """Return the reply to a request. Raises ``SidecarAway`` if there is no reply."""
        frame = _REQUEST.pack(_REQUEST.size - _LENGTH_BYTES + len(message), 0, kind) + message
        with self._lock:
            try:
                return self._reply(self._send(frame, timeout_s))
            except OSError as error:
                self._close()
                why = "timed out" if isinstance(error, BlockingIOError) else error
                raise SidecarAway(f"no sidecar answers at {self._path}: {why}") from None
            except BaseException:
                self._close()
                raise

    def _send(self, frame: bytes, timeout_s: float) -> socket.socket:
        if self._socket is not None:
            # A sidecar that has closed the connection has not got the whole request.
            with contextlib.suppress(BrokenPipeError, ConnectionResetError):
                self._set_timeout(self._socket, timeout_s)
                self._socket.sendall(frame)
                return self._socket
            self._close()
        self._socket, self._timeout_s = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM), 0.0
        self._socket.setblocking(True)
        self._set_timeout(self._socket, timeout_s)
        self._socket.connect(self._path)
        self._socket.sendall(frame)
        return self._socket

    def _set_timeout(self, stream: socket.socket, timeout_s: float) -> None:
        """Let the kernel keep the time. Python would poll before each read and write."""
        if timeout_s != self._timeout_s:
            timeval = struct.pack("ll", *divmod(round(timeout_s * 1e6), 10**6))
            for option in (socket.SO_SNDTIMEO, socket.SO_RCVTIMEO):
                stream.setsockopt(socket.SOL_SOCKET, option, timeval)
            self._timeout_s = timeout_s

    @staticmethod
    def _reply(stream: socket.socket) -> bytes:
        # No other reply can follow, so one read takes a short reply whole.
        reply = stream.recv(_SHORT_BYTES)
        if len(reply) < _REPLY.size:
            reply += _receive(stream, _REPLY.size - len(reply))
        rest = _LENGTH_BYTES + _REPLY.unpack_from(reply)[0] - len(reply)
        return reply[_REPLY.size :] + _receive(stream, rest) if rest else reply[_REPLY.size :]

    def _close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None


def _receive(stream: socket.socket, size: int) -> bytearray:
    buffer = bytearray(size)
    rest = memoryview(buffer)
    while rest:
        count = stream.recv_into(rest)
        if not count:
            raise ConnectionError("the sidecar closed the connection")
        rest = rest[count:]
    return buffer
