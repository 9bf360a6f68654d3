"""What the executor needs of a transport, and the default one: the sidecar's socket ``call``.

A function's signal handler can raise an exception between any two lines of this package. The connection
must outlast that, because the sidecar takes its end for a crash. So a request keeps its own progress in
an `Exchange`, and whoever is interrupted completes that same exchange later.
"""

import abc
import contextlib
import os
import select
import socket
import struct
import time
from typing import Callable, List, Optional

from .._code.interruptions import is_interruption
from . import log

#: The pause before each further attempt to reach a sidecar.
RETRY_S = 0.1

_KIND = 9
#: The length of all that follows, the request's number, and in a request its kind.
_REQUEST = struct.Struct(">IIB")
_REPLY = struct.Struct(">II")
_LENGTH_BYTES = 4
_SHORT_BYTES = 32 << 10
_NUMBERS = 1 << 32
#: The longest path in the address of a Unix socket.
_PATH_BYTES_MAX = 107


class ConnectionLost(Exception):
    """The connection has ended during a request. The next request opens a new one."""


class CannotServe(Exception):
    """The executor cannot work with this sidecar, so it exits."""


class Exchange:
    """One request, and how far it has got."""

    __slots__ = ("is_large", "message", "number", "received", "repetition", "sent")

    def __init__(
        self, message: bytes, is_large: bool = False, repetition: Optional[Callable[[], bytes]] = None
    ) -> None:
        self.message = message
        #: Whether the request may take long to arrive.
        self.is_large = is_large
        #: Makes the message that repeats the request, if that is another one.
        self.repetition = repetition
        #: The transport sets these three. `sent` has the number of bytes of each send.
        self.number: Optional[int] = None
        self.sent: List[int] = []
        self.received: List[bytes] = []


class Transport(abc.ABC):
    """Carries one exchange at a time. The next one may begin only when the last one has completed."""

    def __init__(self, path: str, is_quiet: bool) -> None:
        self._path = path
        #: An executor has many connections, and only one of them says that the sidecar is away.
        self._is_quiet = is_quiet
        self._last_number = 0
        self._is_waiting = False

    @abc.abstractmethod
    def complete(self, exchange: Exchange) -> bytes:
        """Return the reply, without a time limit. After an interruption, call this again."""

    @abc.abstractmethod
    def leave_to_parent(self) -> None:
        """In a forked child: let go of the socket that tells the sidecar that the executor lives."""

    @abc.abstractmethod
    def close(self) -> None:
        """Show the sidecar that the executor has ended."""

    def _number_of(self, exchange: Exchange) -> int:
        if exchange.number is None:
            self._last_number = (self._last_number + 1) % _NUMBERS
            exchange.number = self._last_number
        return exchange.number

    def _say_waiting(self, why: object) -> None:
        """Write one line for each time that the sidecar is unavailable."""
        if not (self._is_waiting or self._is_quiet):
            log.say(f"waiting for a sidecar at {self._path}: {why}")
        self._is_waiting = True


class CallTransport(Transport):
    """The socket ``call``."""

    def __init__(self, ipc_dir: str, is_quiet: bool) -> None:
        super().__init__(os.path.join(ipc_dir, "call"), is_quiet)
        self._socket: Optional[socket.socket] = None
        self._readable = select.poll()

    def complete(self, exchange: Exchange) -> bytes:
        # A request that has begun on a lost connection cannot continue on a new one.
        if self._socket is None and exchange.number is not None:
            raise ConnectionLost
        stream = self._socket or self._connect()
        number = self._number_of(exchange)
        try:
            _send(stream, number, exchange)
            # A blocked `recv` would also be woken when the sidecar reads the request.
            if not exchange.received:
                self._readable.poll()
            reply = _receive(stream, number, exchange.received)
        except OSError as error:
            if is_interruption(error):
                raise
            self.close()
            self._say_waiting(error)
            raise ConnectionLost from None
        self._is_waiting = False
        return reply

    def leave_to_parent(self) -> None:
        self.close()

    def close(self) -> None:
        stream, self._socket = self._socket, None
        if stream is not None:
            stream.close()

    def _connect(self) -> socket.socket:
        while True:
            # Also the first attempt after a loss waits, since a sidecar may drop each new connection.
            if self._is_waiting:
                time.sleep(RETRY_S)
            with contextlib.ExitStack() as unless_connected:
                stream = unless_connected.enter_context(socket.socket(socket.AF_UNIX))
                # A function may have set a default timeout.
                stream.setblocking(True)
                try:
                    _connect_to(stream, self._path)
                except OSError as error:
                    self._say_waiting(error)
                    continue
                unless_connected.pop_all()
            self._readable = select.poll()
            self._readable.register(stream, select.POLLIN)
            self._socket = stream
            return stream


def _connect_to(stream: socket.socket, path: str) -> None:
    """Connect to a Unix socket, however long its path is."""
    if len(os.fsencode(path)) <= _PATH_BYTES_MAX:
        stream.connect(path)
        return
    file = os.open(path, os.O_PATH)
    try:
        stream.connect(f"/proc/self/fd/{file}")
    finally:
        os.close(file)


# Below, `extend(map(call, ...))` makes a system call and stores its result without a step of the
# interpreter in between, at which a signal handler could run.


def _send(stream: socket.socket, number: int, exchange: Exchange) -> None:
    length = _REQUEST.size - _LENGTH_BYTES + len(exchange.message)
    head, message = _REQUEST.pack(length, number, _KIND), exchange.message
    done = sum(exchange.sent)
    while done < _LENGTH_BYTES + length:
        rest = (
            (head[done:], memoryview(message)[max(0, done - len(head)) :]) if done else (head, message)
        )
        exchange.sent.extend(map(stream.sendmsg, (rest,)))
        done += exchange.sent[-1]


def _receive(stream: socket.socket, number: int, parts: List[bytes]) -> bytes:
    while True:
        size, flags = _SHORT_BYTES, 0
        if len(parts) > 1 and len(parts[0]) < _REPLY.size:
            parts[:] = [b"".join(parts)]
        if parts and len(parts[0]) >= _REPLY.size:
            length, answered = _REPLY.unpack_from(parts[0])
            end = _LENGTH_BYTES + length
            missing = end - sum(map(len, parts))
            if missing > 0:
                size, flags = missing, socket.MSG_WAITALL
            elif answered == number:
                # This copies a large reply only once.
                return b"".join([parts[0][_REPLY.size : end], *parts[1:]])
            else:
                parts[:] = [b"".join(parts)[end:]]
                continue
        parts.extend(map(stream.recv, (size,), (flags,)))
        if not parts[-1]:
            raise ConnectionError("the sidecar closed the connection")
