"""Cloudburst's references, without Cloudburst.

A pickler writes only the name of a class that it can import. So it writes the name of this module, which
is then replaced. Both names have the same length, because a pickle contains the lengths of its frames.
"""

import io
import pickle
from typing import Any

_THEIRS = "cloudburst.shared.reference"
_THEIR_NAME = _THEIRS.encode()
#: The two names as whole strings of a pickle, from protocol 4 on.
_OUR_STRING = pickle.SHORT_BINUNICODE + bytes([len(__name__)]) + __name__.encode()
_THEIR_STRING = pickle.SHORT_BINUNICODE + bytes([len(_THEIRS)]) + _THEIR_NAME
assert len(_OUR_STRING) == len(_THEIR_STRING)


class CloudburstReference:
    """An argument that stands for the value of a key."""

    def __init__(self, key: str, deserialize: bool) -> None:
        self.key = key
        self.deserialize = deserialize


class _Unpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:
        return super().find_class(__name__ if module == _THEIRS else module, name)


def may_have_references(pickled: bytes) -> bool:
    """Whether a pickle names Cloudburst's class of references."""
    return _THEIR_NAME in pickled


def unpickle(pickled: bytes) -> Any:
    """Load a pickle, with this module's class for its references."""
    if may_have_references(pickled):
        return _Unpickler(io.BytesIO(pickled)).load()
    return pickle.loads(pickled)


def with_cloudbursts_name(pickled: bytes) -> bytes:
    """Make the references in a new pickle those of Cloudburst again."""
    return pickled.replace(_OUR_STRING, _THEIR_STRING)
