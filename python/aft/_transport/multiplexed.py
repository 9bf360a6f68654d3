"""Lets any number of long waits share one connection to the socket ``call``.

The sidecar limits the connections of all processes together, and a web server may have a watch for each
of its visitors. Two threads serve the connection, so neither a caller nor an event loop blocks on it.
"""

from __future__ import annotations

import contextlib
import itertools
import queue
import socket
import threading
import time
from collections.abc import Callable
from concurrent import futures

from aft._process import PerProcess
from aft._protocol.encoding import Sendable, serialized
from aft._protocol.flow import Reply
from aft._protocol.replies import away
from aft._transport.call_channel import CONNECT_RETRY_S
from aft._transport.directory import CALL, IpcDir
from aft._transport.driver import Transport
from aft._transport.failures import not_answered, not_sent
from aft._transport.frames import REPLY_HEAD, REQUEST_HEAD, TRANSACT
from aft.errors import InvalidRequest, SidecarUnavailable


class _Connection:
    """One connection, with the requests that wait for their replies."""

    def __init__(self, directory: IpcDir) -> None:
        self._directory = directory
        self._numbers = itertools.count()
        self._waiting: dict[int, futures.Future[Reply]] = {}
        #: The frames to send. ``None`` ends the sending thread.
        self._outgoing: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        #: Makes the error of each request, once the connection has ended.
        self.failure: Callable[[], SidecarUnavailable] | None = None
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        threading.Thread(target=self._receive, name="aft-replies", daemon=True).start()

    def submit(self, message: bytes) -> futures.Future[Reply]:
        """Send a request."""
        number = next(self._numbers) & 0xFFFFFFFF
        reply = self._waiting[number] = futures.Future()
        reply.add_done_callback(lambda _: self._waiting.pop(number, None))
        self._outgoing.put(REQUEST_HEAD.pack(len(message) + 5, number, TRANSACT) + message)
        if self.failure is not None:
            _fail(reply, self.failure())
        return reply

    def _send(self) -> None:
        # The receiving thread notices the end of the connection, too.
        with contextlib.suppress(OSError):
            while (frame := self._outgoing.get()) is not None:
                self.socket.sendall(frame)

    def _receive(self) -> None:
        directory = self._directory
        sender = threading.Thread(target=self._send, name="aft-requests", daemon=True)
        with self.socket:
            try:
                self._connect()
            except OSError as error:
                refused = error
                self._end(lambda: directory.send_error(refused, None))
                return
            try:
                sender.start()
                with contextlib.suppress(OSError):
                    self._read_replies()
            finally:
                self._end(lambda: directory.ended(None, is_read=True))
            sender.join()

    def _connect(self) -> None:
        self.socket.setblocking(False)
        while self.failure is None:
            try:
                self.socket.connect(self._directory.path_of(CALL))
                break
            except BlockingIOError:
                time.sleep(CONNECT_RETRY_S)
        self.socket.setblocking(True)

    def _read_replies(self) -> None:
        received = bytearray()
        while part := self.socket.recv(1 << 16):
            received += part
            while len(received) >= REPLY_HEAD.size:
                length, number = REPLY_HEAD.unpack_from(received)
                if len(received) < length + 4:
                    break
                message = bytes(received[REPLY_HEAD.size : length + 4])
                del received[: length + 4]
                # The caller may have stopped waiting.
                with contextlib.suppress(KeyError, futures.InvalidStateError):
                    self._waiting[number].set_result(Reply.FromString(message))

    def _end(self, failure: Callable[[], SidecarUnavailable]) -> None:
        self.failure = failure
        self._outgoing.put(None)
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)
        for reply in self._waiting.copy().values():
            _fail(reply, failure())

    def close(self) -> None:
        """End the connection and its threads."""
        self._end(lambda: not_sent("the connection is closed", None))


def _fail(reply: futures.Future[Reply], error: SidecarUnavailable) -> None:
    with contextlib.suppress(futures.InvalidStateError):
        reply.set_exception(away(error))


class _Slot:
    """The present connection of one process."""

    def __init__(self) -> None:
        # A signal handler may use the client while the interrupted thread holds the lock.
        self.lock = threading.RLock()
        self.connection: _Connection | None = None

    def release_after_fork(self) -> None:
        if self.connection is not None:
            self.connection.socket.close()


class Multiplexer:
    """Keeps a connection open until its last transport is closed, and connects again after a restart."""

    def __init__(self, directory: IpcDir) -> None:
        self.directory = directory
        self._slots = PerProcess(_Slot, _Slot.release_after_fork)

    def submit(self, message: bytes) -> futures.Future[Reply]:
        """Send a request."""
        slot = self._slots.get()
        with slot.lock:
            if slot.connection is None or slot.connection.failure is not None:
                slot.connection = _Connection(self.directory)
            return slot.connection.submit(message)

    def __del__(self) -> None:
        if (slot := self._slots.existing()) is not None and slot.connection is not None:
            slot.connection.close()


class MultiplexedTransport(Transport):
    """Carries the requests of one watch or waiter, one at a time. They must be safe to repeat."""

    is_local = True

    def __init__(self, multiplexer: Multiplexer) -> None:
        super().__init__()
        self._address = multiplexer.directory.path
        self._multiplexer: Multiplexer | None = multiplexer
        self._reply: futures.Future[Reply] | None = None

    @property
    def address(self) -> str:
        return self._address

    def submit(self, request: Sendable) -> futures.Future[Reply]:
        """Send a request. The caller cancels the future when it stops waiting."""
        if self._multiplexer is None:
            raise InvalidRequest("the client is closed")
        self._reply = self._multiplexer.submit(bytes(serialized(request)))
        return self._reply

    def transact(self, request: Sendable, within_s: float) -> Reply:
        reply = self.submit(request)
        try:
            if not futures.wait([reply], within_s).done:
                raise away(not_answered(within_s, None))
            return reply.result()
        finally:
            reply.cancel()

    def interrupt(self) -> None:
        if self._reply is not None:
            _fail(self._reply, not_sent("the wait was interrupted", None))

    def close(self) -> None:
        # The traceback of an error may keep this object for long.
        self._multiplexer = None
