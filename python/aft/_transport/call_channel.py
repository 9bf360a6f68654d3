"""A connection to the socket ``call``, which takes all requests and answers on the same connection."""

from __future__ import annotations

import select
import socket
import sys
import time
from typing import Any

from aft._protocol.encoding import Encoded, Parts
from aft._protocol.flow import Reply
from aft._protocol.sidecar import Bounds, too_large
from aft._transport.directory import CALL, Endpoint, IpcDir
from aft._transport.failures import is_from_signal_handler, is_raised_by_python, not_answered
from aft._transport.frames import BUFFER_BYTES, REPLY_HEAD, REQUEST_HEAD, TRANSACT, Frames

CONNECT_RETRY_S = 0.002
"""Pause before the next try to connect while the sidecar's queue of connections is full, in seconds."""


SOCKET_WAIT_MIN_S = 0.001
"""A socket time-out of 0 would mean not to wait at all."""


_pack, _unpack = REQUEST_HEAD.pack, REPLY_HEAD.unpack_from


def parts_of(head: bytes, message: Encoded) -> list[bytes]:
    """Give the bytes of a frame in the parts that are sent. No large part is copied."""
    first, *rest = message.parts if isinstance(message, Parts) else [message]
    return [head + first, *rest] if len(first) < BUFFER_BYTES else [head, first, *rest]


class CallChannel:
    """A connection to the socket ``call``. Its methods block; the asyncio client has its own."""

    def __init__(self, directory: IpcDir, endpoint: Endpoint) -> None:
        self.directory = directory
        self.endpoint = endpoint
        self.frames = Frames()
        #: The limits of the sidecar, if it has told them.
        self.limits: Bounds | None = None
        #: A smaller request fits into the socket, so it needs no time-out. 0 if each request needs one.
        self._room_bytes = 0
        #: `_room_bytes`, or 0 while the socket has a time-out: Python then polls before each send, too.
        self._untimed_bytes = 0
        self._poll: Any = None
        self.connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.connection.setblocking(False)
        self.is_connected = False

    def serves(self, endpoint: Endpoint) -> bool:
        """Whether requests to this socket of the sidecar can use the channel."""
        return endpoint == self.endpoint

    def try_to_connect(self, until: float) -> bool:
        """Connect; ``False`` if the sidecar's queue of new connections is full."""
        try:
            self.connection.connect(self.directory.path_of(CALL))
        except BlockingIOError:
            if time.monotonic() > until:
                raise TimeoutError from None
            return False
        self.is_connected = True
        self.directory.note_connection()
        return True

    def call(self, message: Encoded, within_s: float) -> Reply:
        """Send a batched request and wait for the reply. Small ones take a send, a poll and a receive.

        A blocking receive would save the poll, but is slower: Linux also wakes it when the sidecar
        reads the request. Its time-out would also start anew at each signal.
        """
        if len(message) >= self._untimed_bytes:
            return self._call_timed(message, within_s)
        frames = self.frames
        number = frames.number = (frames.number + 1) & 0xFFFFFFFF
        try:
            self.connection.sendall(_pack(len(message) + 5, number, TRANSACT) + message)  # type: ignore[operator]
        except OSError as error:
            if is_raised_by_python(error):
                raise
            raise self.directory.send_error(error, None) from error
        until = time.monotonic() + within_s
        if not self._poll(within_s * 1000):
            raise not_answered(within_s, None)
        try:
            received = self.connection.recv_into(frames.room)
        except ConnectionError as error:
            raise self.ended(error) from None
        if _unpack(frames.room) == (received - 4, number):
            return Reply.FromString(frames.room[8:received].tobytes())
        return self._finish(frames.take(received), until, within_s)

    def _call_timed(self, message: Encoded, within_s: float) -> Reply:
        if self.limits is not None and len(message) > self.limits.message_bytes_max:
            return too_large(len(message), self.limits)
        until = time.monotonic() + within_s
        self.send(TRANSACT, message, until)
        return self._finish(None, until, within_s)

    def _finish(self, answer: bytes | None, until: float, within_s: float) -> Reply:
        """Wait for the rest of a reply. Then prepare the socket for a small request."""
        self.wait_until(until)
        if answer is None and (answer := self.receive(until)) is None:
            raise not_answered(within_s, None)
        if self._room_bytes and self.limits is not None and not self.frames.filled:
            self.connection.setblocking(False)
            self._untimed_bytes = min(self._room_bytes, self.limits.message_bytes_max)
        return Reply.FromString(answer) if self.frames.value is None else self.frames.reply_in(answer)

    def send(self, kind: int, message: Encoded, until: float) -> None:
        """Send a request. ``SidecarUnavailable`` means that the sidecar has not received the request."""
        try:
            if not self.is_connected:
                self._connect(until)
            for part in parts_of(self.frames.head(kind, len(message)), message):
                self.wait_until(until)
                self.connection.sendall(part)
        except OSError as error:
            if is_from_signal_handler(error, until):
                raise
            # The sidecar has received a part of the request at most, and ignores that part.
            raise self.directory.send_error(error, None) from error

    def _connect(self, until: float) -> None:
        while not self.try_to_connect(until):
            time.sleep(CONNECT_RETRY_S)
        connection = self.connection
        # A green thread, such as gevent's, must wait in its own kind of socket.
        if type(connection).__module__ == "socket" and hasattr(select, "poll"):
            poll = select.poll()
            poll.register(connection, select.POLLIN)
            room = connection.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) // 2
            self._poll, self._room_bytes = poll.poll, min(room, BUFFER_BYTES)

    def receive(self, until: float) -> bytes | None:
        """Wait for a message; ``None`` if none arrives in time. Raises if none can arrive any more."""
        frames = self.frames
        message = frames.take(0) if frames.filled else None
        while message is None:
            try:
                received = self.connection.recv_into(frames.room)
            except TimeoutError as error:
                if is_from_signal_handler(error, until):
                    raise
                return None
            except ConnectionError as error:
                raise self.ended(error) from None
            if not received:
                raise self.ended(None)
            message = frames.take(received)
            if message is None:
                if time.monotonic() >= until:
                    return None
                self.wait_until(until)
        return message

    def ended(self, error: ConnectionError | None) -> Exception:
        """Make the error for a connection that has ended during a request."""
        if error is not None and is_raised_by_python(error):
            return error
        # Linux resets a connection only if the other side leaves bytes unread. Those are the end of this
        # request, since the channel carries one request at a time.
        is_unread = isinstance(error, ConnectionResetError) and sys.platform == "linux"
        return self.directory.ended(None, is_read=not is_unread)

    def wait_until(self, until: float) -> None:
        """Let the next operation of the socket wait until a time."""
        self._untimed_bytes = 0
        self.connection.settimeout(max(until - time.monotonic(), SOCKET_WAIT_MIN_S))

    def close(self) -> None:
        """Close the connection. In a forked process, the parent's connection stays open."""
        self.connection.close()

    release_after_fork = close

    def __del__(self) -> None:
        # An interruption can lose a channel.
        if hasattr(self, "connection"):
            self.connection.close()
