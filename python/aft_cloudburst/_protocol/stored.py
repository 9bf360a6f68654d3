"""The messages in which the store has Cloudburst's values."""

from typing import NamedTuple, Optional, Tuple, Union

from . import wire

ENCODING_DEFAULT, ENCODING_NUMPY, ENCODING_STRING = 0, 1, 2
#: Anna's types of lattices, as in ``Entry``.
SET, SINGLE_CAUSAL, MULTI_CAUSAL, ORDERED_SET = 2, 3, 4, 5


class Unpacked(NamedTuple):
    """The fields of a ``Value``, which stand for its bytes."""

    body: bytes
    encoding: int


#: The type of a key's lattice, or 0 for a plain value, and its bytes. ``None`` if the key has no value.
Stored = Optional[Tuple[int, Union[bytes, Unpacked]]]

_SCHEMA: wire.Schema = {
    "Value": [("body", 1, "bytes"), ("encoding", 2, "int32")],
    # Anna's lattices.
    "SetValue": [("values", 1, "*bytes")],
    "SingleKeyCausalValue": [("values", 2, "*bytes")],
    "MultiKeyCausalValue": [("values", 3, "*bytes")],
    # The envelope of Cloudburst's branch aft-support. It lacks its key here, because that branch tries
    # to parse each value as this message, and protobuf would log each key that is no UTF-8.
    "KeyValuePair": [("value", 2, "bytes")],
}

_CLASSES = wire.classes_of("aft_cloudburst_stored", _SCHEMA)
KeyValuePair = _CLASSES["KeyValuePair"]
Value = _CLASSES["Value"]
#: The message of each lattice that has several values.
LATTICES = {
    SET: _CLASSES["SetValue"],
    ORDERED_SET: _CLASSES["SetValue"],
    SINGLE_CAUSAL: _CLASSES["SingleKeyCausalValue"],
    MULTI_CAUSAL: _CLASSES["MultiKeyCausalValue"],
}
