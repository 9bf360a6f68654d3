"""The wire format of a ZeroMQ DEALER socket (ZMTP 3.0 without security), without I/O.

The client uses plain TCP sockets, because libzmq hides what decides whether a call may be repeated:
whether a request has left, and when its connection has broken.
"""

import struct
from typing import List, Union

_MORE, _LONG, _COMMAND = 1, 2, 4
_SHORT_HEADER = struct.Struct("!BB")
_LONG_HEADER = struct.Struct("!BQ")
_SHORT_BYTES_MAX = 255
_READY = b"\x05READY"


def _header(flags: int, size: int) -> bytes:
    if size <= _SHORT_BYTES_MAX:
        return _SHORT_HEADER.pack(flags, size)
    return _LONG_HEADER.pack(flags | _LONG, size)


_DELIMITER = _header(_MORE, 0)
#: A signature, the version 3.0, and the mechanism.
_GREETING = (b"\xff" + bytes(8) + b"\x7f\x03\x00NULL").ljust(64, b"\0")
_INTRODUCTION = _READY + b"\x0bSocket-Type" + struct.pack("!I", len(b"DEALER")) + b"DEALER"
#: What a client sends first. It must send nothing else until its ``Reader`` is ready.
HANDSHAKE = _GREETING + _header(_COMMAND, len(_INTRODUCTION)) + _INTRODUCTION


class NotZeroMq(Exception):
    """The peer speaks another protocol."""

    def __str__(self) -> str:
        return "another program listens there"


def request(body: bytes, request_id: bytes = b"") -> bytes:
    """Make a message. If it has an id, its reply has the same one in its first frame."""
    id_frame = request_id and _header(_MORE, len(request_id)) + request_id
    return b"".join((id_frame, _DELIMITER, _header(0, len(body)), body))


class Reader:
    """Splits what a peer sends into messages."""

    def __init__(self) -> None:
        #: Whether the peer has completed the handshake.
        self.is_ready = False
        self._has_greeting = False
        self._buffer = bytearray()
        #: The frames of the message that is not complete.
        self._frames: List[bytes] = []

    def feed(self, data: bytes) -> List[List[bytes]]:
        """Return the frames of each message that these bytes complete. Raises ``NotZeroMq``."""
        messages: List[List[bytes]] = []
        if self._has_greeting and not self._buffer:
            self._buffer += data[self._take_frames(data, messages) :]
            return messages
        self._buffer += data
        if self._has_greeting or self._take_greeting():
            with memoryview(self._buffer) as view:
                taken = self._take_frames(view, messages)
            del self._buffer[:taken]
        return messages

    def _take_greeting(self) -> bool:
        if self._buffer[0] != _GREETING[0]:
            raise NotZeroMq
        self._has_greeting = len(self._buffer) >= len(_GREETING)
        if self._has_greeting:
            del self._buffer[: len(_GREETING)]
        return self._has_greeting

    def _take_frames(self, view: Union[bytes, memoryview], messages: List[List[bytes]]) -> int:
        """Take all complete frames, and give the number of their bytes."""
        start, length = 0, len(view)
        while start < length:
            header = _LONG_HEADER if view[start] & _LONG else _SHORT_HEADER
            body = start + header.size
            if length < body:
                break
            flags, size = header.unpack_from(view, start)
            if length < body + size:
                break
            start = body + size
            frame = bytes(view[body:start])
            if flags & _COMMAND:
                self.is_ready = self.is_ready or frame.startswith(_READY)
                continue
            self._frames.append(frame)
            if not flags & _MORE:
                messages.append(self._frames)
                self._frames = []
        return start
