"""The frequent replies, read by hand.

This saves processor time where many clients share a machine. Each function gives what the usual reply
says, and leaves any other reply to the protobuf library.
"""

from __future__ import annotations

import re
from typing import TypeAlias

from aft._protocol.flow import Reply
from aft._wire import aft_pb2 as wire

Names: TypeAlias = tuple[str, str, str]
"""The attempt id, the transaction id and the node of an attempt that has begun."""

FirstValue: TypeAlias = tuple[bytes, Names, bytes]
"""The value that a beginning has read, its names, and the whole reply."""

Place: TypeAlias = tuple[str, int]
"""The incarnation of a commit, and its number there."""

_RUNNING = b"\x10\x01"

_BEFORE_KEY = re.compile(
    rb"(?:\x10\x01)?\x1a[\x80-\xff]?[\0-\x7f]\x0a[\x80-\xff]?[\0-\x7f]\x0a(?=[\0-\x7f])"
).match
"""The start of a reply: the state RUNNING or none, a result, its entry, and the tag of a short key."""

_AFTER_VALUE = re.compile(rb"(?:[\x18\x20][\x80-\xff]*[\0-\x7f])*(?:\x58[\0-\x7f])?").fullmatch
"""The end of a reply: the entry's timestamp and expiry, and the isolation."""

_RESULT_SIZE = re.compile(rb"\x10\x01\x1a([\x80-\xff]?)([\0-\x7f])").match
"""The state RUNNING, and the size of a result."""

_NAMES = re.compile(
    rb"\x22([\0-\x7f])([\w:=.-]+)\x2a([\0-\x7f])([!-~]+)\x32([\0-\x20])([!-~]+)(?:\x58[\0-\x7f])?"
).fullmatch
"""The end of a reply: three short names, each behind its size, and the isolation."""

_COMMITTED = re.compile(
    rb"(?s)\x10\x02(?:\x1a\0)?\x3a([\0-\x7f])(.*)\x40[\x80-\xff]{8}[\0-\x7f](?:\x52\0)?"
).fullmatch
"""The state COMMITTED, the result of the writes, a short token behind its size, and the timestamp."""

_TOKEN = re.compile(
    rb"\x0a[\0-\x7f][!-~]+\x12[\0-\x7f][!-~]+\x1a[\0-\x7f]([!-~]+)"
    rb"\x20([\x80-\xff]*[\0-\x7f])\x28[\x80-\xff]*[\0-\x7f]"
).fullmatch
"""A token: attempt id, node, incarnation, number and timestamp. No text has a byte of the next tag."""


def value_or_reply(message: bytes) -> bytes | Reply:
    """Decode the reply to a get of one key. Gives just the value if that is all that the reply says."""
    start = _BEFORE_KEY(message)
    if start is not None:
        at = start.end()
        at += message[at] + 4
        try:
            tag, low, high = message[at - 3 : at]
        except ValueError:
            tag = low = high = 0
        if tag == 0x12 and low & high < 0x80:
            # The size of the value has one byte or two.
            at, end = (at - 1, at - 1 + low) if low < 0x80 else (at, at + (high << 7) + low - 0x80)
            if end <= len(message) and _AFTER_VALUE(message, end):
                return message[at:end]
    return Reply.FromString(message)


def first_value_or_reply(message: bytes) -> FirstValue | Reply:
    """Decode the reply to a beginning with a get of one key."""
    if size := _RESULT_SIZE(message):
        low, high = size.groups()
        end = size.end() + ((high[0] << 7) + low[0] - 0x80 if low else high[0])
        names = _names_at(message, end)
        if names and isinstance(value := value_or_reply(message[:end]), bytes):
            return value, names, message
    return Reply.FromString(message)


def names_or_reply(message: bytes) -> Names | Reply:
    """Decode the reply to a beginning without steps."""
    names = _names_at(message, len(_RUNNING)) if message.startswith(_RUNNING) else None
    return names or Reply.FromString(message)


def _names_at(message: bytes, at: int) -> Names | None:
    if found := _NAMES(message, at):
        attempt_size, attempt, id_size, id, node_size, node = found.groups()  # noqa: A001
        if len(attempt) == attempt_size[0] and len(id) == id_size[0] and len(node) == node_size[0]:
            return attempt.decode(), id.decode(), node.decode()
    return None


def token_or_reply(message: bytes) -> bytes | Reply:
    """Decode the reply to a commit. Gives just the token if the reply is a success without more."""
    if found := _COMMITTED(message):
        size, token = found.groups()
        if len(token) == size[0]:
            return token
    return Reply.FromString(message)


def place_of(token: bytes) -> Place | None:
    """Give the place of a commit; ``None`` if its token does not tell where it was made."""
    found = _TOKEN(token)
    if found is None:
        parsed = wire.CommitToken.FromString(token)
        return (parsed.incarnation, parsed.number) if parsed.node else None
    number = 0
    for digit in found[2][::-1]:
        number = number << 7 | digit & 0x7F
    return found[1].decode(), number
