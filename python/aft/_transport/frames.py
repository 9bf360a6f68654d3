"""The frames of the socket ``call``: heads, the numbers of requests, and the memory for replies."""

from __future__ import annotations

import contextlib
import io
import struct
from typing import Any, cast

from aft._protocol.flow import Reply

TRANSACT = 8
"""The kind of the batched request on the socket ``call``."""

BUFFER_BYTES = 64 << 10
"""A connection receives into a buffer of this size. A larger reply gets memory of its own."""

REQUEST_HEAD = struct.Struct(">IIB")
"""The length of the rest of the frame, the number of the request, and its kind."""
REPLY_HEAD = struct.Struct(">II")
_VALUE_PATH = (3, 1, 2)
"""The numbers of the fields from a reply to a value: results, entries, value."""


class Frames:
    """The frames of one connection to the socket ``call``. No input or output here.

    The caller receives into `room`, and tells `take` how many bytes have come.
    """

    def __init__(self) -> None:
        self.room = self._buffer = memoryview(bytearray(BUFFER_BYTES))
        #: Number of bytes in the buffer.
        self.filled = 0
        self.number = 0
        self._kind = 0
        self._large: _LargeReply | None = None
        #: A large value that the last message lacks. It was received into the memory of its ``bytes``.
        self.value: bytes | None = None

    def head(self, kind: int, size: int) -> bytes:
        """Give the head of the next request."""
        self.number, self._kind = (self.number + 1) & 0xFFFFFFFF, kind
        return REQUEST_HEAD.pack(size + 5, self.number, kind)

    def take(self, received: int) -> bytes | None:
        """Give the next message for the last request; ``None`` if more bytes are needed."""
        if self._large is not None:
            return self._take_large(self._large, received)
        buffer, filled = self._buffer, self.filled + received
        message = None
        while filled >= 8 and message is None:
            length, number = REPLY_HEAD.unpack_from(buffer)
            size = max(length + 4, 8)
            if size > filled:
                if filled == BUFFER_BYTES:
                    self._large = _LargeReply(buffer[8:], size - 8, number, self._kind == TRANSACT)
                    return self._take_large(self._large, 0)
                break
            if number == self.number:
                message = buffer[8:size].tobytes()
            filled -= size
            if filled:
                buffer[:filled] = buffer[size : size + filled]
        self.filled, self.room = filled, buffer[filled:] if filled else buffer
        return message

    def _take_large(self, large: _LargeReply, received: int) -> bytes | None:
        self.room = large.room_after(received)
        if self.room:
            return None
        self.room, self.filled, self._large = self._buffer, 0, None
        if large.number != self.number:
            return None
        message, self.value = large.finish()
        return message

    def reply_in(self, message: bytes) -> Reply:
        """Decode the message that `take` has given for a batched request."""
        reply = Reply.FromString(message)
        if self.value is None:
            return reply
        value, self.value = self.value, None
        result = reply.results[0]
        entries = [_Replaced(result.entries[0], value=value), *result.entries[1:]]
        return cast(
            Reply, _Replaced(reply, results=[_Replaced(result, entries=entries), *reply.results[1:]])
        )


class _Replaced:
    """A message with other values in some fields. The message itself would copy a value twice."""

    def __init__(self, message: object, **fields: object) -> None:
        vars(self).update(fields, _message=message)

    def __getattr__(self, name: str) -> Any:
        return getattr(vars(self)["_message"], name)


class _LargeReply:
    """A reply that does not fit into the buffer. A large first value is kept apart."""

    def __init__(self, first: memoryview, size: int, number: int, is_batched: bool) -> None:
        self.number = number
        self._before, value_size = _cut_before_value(first) if is_batched else (b"", 0)
        self._part = io.BytesIO(bytes(value_size or size))
        self._after = bytearray(size - len(self._before) - value_size if value_size else 0)
        self._rooms = [self._part.getbuffer(), memoryview(self._after)]
        known = first[len(self._before) :]
        self._rooms[0][: len(known)] = known
        self.room_after(len(known))

    def room_after(self, received: int) -> memoryview:
        """Give the memory for the next bytes; empty if the reply is complete."""
        self._rooms[0] = self._rooms[0][received:]
        if not self._rooms[0] and len(self._rooms) > 1:
            del self._rooms[0]
        return self._rooms[0]

    def finish(self) -> tuple[bytes, bytes | None]:
        """Give the message, and the value that was kept apart."""
        # Without views, `getvalue` gives the memory itself.
        self._rooms.clear()
        part = self._part.getvalue()
        return (self._before + self._after, part) if self._before else (part, None)


def _cut_before_value(first: memoryview) -> tuple[bytes, int]:
    """Give the start of a reply as if its first value were empty, and the size of that value.

    Gives no bytes unless the value reaches beyond ``first``.
    """
    at = 0
    lengths: list[tuple[int, int, int]] = []
    with contextlib.suppress(IndexError):
        while len(lengths) < len(_VALUE_PATH):
            tag, start = _varint(first, at)
            number, at = _varint(first, start)
            if tag == _VALUE_PATH[len(lengths)] << 3 | 2:
                if at + number < len(first):
                    return b"", 0
                lengths.append((start, at, number))
            elif tag & 7 == 2:
                at += number
            elif tag & 7 != 0:
                return b"", 0
        before, size = bytearray(first[:at]), lengths[-1][2]
        for start, end, length in lengths:
            # A number may have more digits than it needs, so nothing moves.
            digits = [(length - size) >> 7 * place & 0x7F for place in range(end - start)]
            before[start:end] = [*(digit | 0x80 for digit in digits[:-1]), digits[-1]]
        return bytes(before), size
    return b"", 0


def _varint(data: memoryview, at: int) -> tuple[int, int]:
    """Read a number of protobuf. Also gives the place behind the number."""
    end = at
    while data[end] & 0x80:
        end += 1
    return sum((byte & 0x7F) << 7 * place for place, byte in enumerate(data[at : end + 1])), end + 1
