"""A connection to the sidecar's socket ``call``."""

import os
import select
import socket
import struct
import threading
from typing import Dict, Optional

from ._errors import SidecarAway

_REQUEST = struct.Struct(">IIB")
_REPLY = struct.Struct(">II")
_LENGTH_BYTES = 4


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
        # A function may start threads that share its library.
        self._lock = threading.Lock()

    def ask(self, kind: int, message: bytes, timeout_s: float) -> bytes:
        """Return the reply to a request. Raises ``SidecarAway`` if there is no reply."""
        with self._lock:
            try:
                return self._exchange(self._connected(timeout_s), kind, message)
            except OSError as error:
                self._close()
                raise SidecarAway(f"no sidecar answers at {self._path}: {error}") from None
            except BaseException:
                self._close()
                raise

    def _connected(self, timeout_s: float) -> socket.socket:
        if self._socket is not None and _has_ended(self._socket):
            self._close()
        if self._socket is None:
            self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            self._socket.settimeout(timeout_s)
            self._socket.connect(self._path)
        if self._socket.gettimeout() != timeout_s:
            self._socket.settimeout(timeout_s)
        return self._socket

    @staticmethod
    def _exchange(stream: socket.socket, kind: int, message: bytes) -> bytes:
        stream.sendall(_REQUEST.pack(_REQUEST.size - _LENGTH_BYTES + len(message), 0, kind) + message)
        length, _ = _REPLY.unpack(_receive(stream, _REPLY.size))
        return _receive(stream, length - (_REPLY.size - _LENGTH_BYTES))

    def _close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None


def _has_ended(stream: socket.socket) -> bool:
    """Whether the sidecar has closed an idle connection: only then is the connection readable."""
    poll = select.poll()
    poll.register(stream, select.POLLIN)
    return bool(poll.poll(0))


def _receive(stream: socket.socket, size: int) -> bytes:
    buffer = bytearray(size)
    rest = memoryview(buffer)
    while rest:
        count = stream.recv_into(rest)
        if not count:
            raise ConnectionError("the sidecar closed the connection")
        rest = rest[count:]
    return bytes(buffer)
