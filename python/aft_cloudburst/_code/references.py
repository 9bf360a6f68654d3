"""Cloudburst's references, without Cloudburst.

A pickler writes only the name of a class that it can import. So it writes an alias of this module, which
is then replaced. Both names have the same length, because a pickle contains the lengths of its frames.
"""

import pickle
import sys

CLOUDBURSTS_MODULE = "cloudburst.shared.reference"
_ALIAS = "aft_cloudburst.as_reference"
_THEIR_NAME = CLOUDBURSTS_MODULE.encode()
#: The two names as whole strings of a pickle, from protocol 4 on.
_OUR_STRING = pickle.SHORT_BINUNICODE + bytes([len(_ALIAS)]) + _ALIAS.encode()
_THEIR_STRING = pickle.SHORT_BINUNICODE + bytes([len(_THEIR_NAME)]) + _THEIR_NAME
assert len(_OUR_STRING) == len(_THEIR_STRING)

sys.modules[_ALIAS] = sys.modules[__name__]


class CloudburstReference:
    """An argument that stands for the value of a key. Without ``deserialize``, for its bytes."""

    __module__ = _ALIAS

    def __init__(self, key: str, deserialize: bool = True) -> None:
        self.key = key
        self.deserialize = deserialize

    def __repr__(self) -> str:
        return f"Reference({self.key!r}, {self.deserialize!r})"


def may_have_references(pickled: bytes) -> bool:
    """Whether a pickle names Cloudburst's class of references."""
    return _THEIR_NAME in pickled


def with_cloudbursts_name(pickled: bytes) -> bytes:
    """Make the references in a new pickle those of Cloudburst again."""
    return pickled.replace(_OUR_STRING, _THEIR_STRING)
