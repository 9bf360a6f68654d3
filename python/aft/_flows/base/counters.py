"""Keeps counters, which are decimal text, apart from a codec that would misread them.

MessagePack takes one digit for a number, too: the counter 5 reads as 53. The other binary codecs raise.
"""

from __future__ import annotations

import functools
from typing import Any

from aft import _telemetry
from aft.codecs import MSGPACK, Codec
from aft.errors import InvalidRequest

_ADVICE = "aft.MSGPACK misreads a counter: read, write and count it through txn.with_codec(aft.JSON)"


def check_addition(codec: Codec[Any]) -> None:
    """Raise if a get could not give the sum."""
    if codec is MSGPACK:
        raise InvalidRequest(_ADVICE)


def check_increment(codec: Codec[Any]) -> None:
    """Only warn, since a program may use nothing but the returned sum."""
    if codec is MSGPACK:
        _warn_once()


@functools.cache
def _warn_once() -> None:
    _telemetry.logger().warning(_ADVICE)
