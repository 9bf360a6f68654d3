"""Keeps counters, which are decimal text, apart from a codec that would misread them.

MessagePack takes one digit for a number, too: the counter 5 reads as 53. The other binary codecs raise.
"""

from __future__ import annotations

from typing import Any

from aft.codecs import MSGPACK, Codec
from aft.errors import InvalidRequest

_ADVICE = "aft.MSGPACK misreads a counter: read, write and count it through with_codec(aft.JSON)"


def check_addition(codec: Codec[Any]) -> None:
    """Raise if a get could not give the sum."""
    if codec is MSGPACK:
        raise InvalidRequest(_ADVICE)
