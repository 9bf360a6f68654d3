"""Cloudburst's formats of values. Each library is imported only for a value that needs it.

``classes`` are those of the client, or those of the function's code, which `pickles` writes by name.
"""

import contextlib
import functools
import pickle
import re
import sys
from importlib import import_module
from typing import Any, Iterable, List, Optional, Set, Tuple, Union

from google.protobuf.message import DecodeError

from .._protocol.stored import (
    ENCODING_DEFAULT,
    ENCODING_NUMPY,
    ENCODING_STRING,
    LATTICES,
    SET,
    KeyValuePair,
    Stored,
    Unpacked,
    Value,
)
from . import pickles
from .interruptions import is_interruption
from .references import CloudburstReference

_ATOMS = frozenset([type(None), bool, int, float])
_ENCODINGS = ENCODING_DEFAULT, ENCODING_NUMPY, ENCODING_STRING
#: The serialized values whose body is empty.
_EMPTY_VALUE = re.compile(b"(\x0a\x00)?(\x10[\x00-\x02])?")
#: A serialized value has at least this much beside its body: a tag and a length.
_FRAME_BYTES_MIN = 2
_BODY_TAG = 0x0A
_FOREIGN = (
    "the value of {!r} is not in Cloudburst's format; write it with put_object, or with the codec "
    "aft.CLOUDBURST, or get its bytes with deserialize=False"
)


def decode(body: bytes, encoding: int, classes: Any, subject: str = "an argument") -> Any:
    """Give the Python value for the fields of a ``Value``. ``subject`` names it in an error."""
    if encoding == ENCODING_STRING:
        return body.decode()
    if not body or (encoding != ENCODING_NUMPY and not pickles.may_be_pickled(body)):
        return body
    # Whoever has no serializer of pyarrow pickles arrays.
    if encoding == ENCODING_NUMPY and not pickles.looks_pickled(body):
        return _decode_with_arrow(body)
    try:
        return pickles.loads(body, classes)
    except Exception as error:
        # Cloudburst sends a caller's own bytes under the same encoding as a pickle.
        if not pickles.looks_pickled(body):
            return body
        if is_interruption(error):
            raise
        cause = f"{type(error).__name__}: {error}"
        raise pickle.UnpicklingError(f"{subject} is a pickle that cannot be loaded: {cause}") from None


def encode(value: Any, classes: Any) -> Tuple[bytes, Optional[int]]:
    """Give the fields of a ``Value``. The default encoding is ``None``, so that it is not written."""
    if type(value) in _ATOMS:
        return pickle.dumps(value, pickles.PROTOCOL), None
    if type(value) is bytes:
        return value, None
    if isinstance(value, str):
        return str.encode(value), ENCODING_STRING
    if is_instance(value, "numpy", "ndarray") or is_instance(value, "pandas", "DataFrame"):
        arrow = _arrow_with_serializer()
        if arrow is None:
            return pickles.dumps(value, classes), ENCODING_NUMPY
        return arrow.serialize(value).to_buffer().to_pybytes(), ENCODING_NUMPY
    if is_instance(value, "cloudburst.shared.future", "CloudburstFuture"):
        value = CloudburstReference(value.obj_id, True)
    return pickles.dumps(value, classes), None


def fill_arguments(arguments: Any, given: Iterable[Any], classes: Any) -> None:
    """Fill an ``Arguments``, which is then present even without a value."""
    arguments.SetInParent()
    add = arguments.values.add
    for value in given:
        # Protobuf takes longer for keyword arguments.
        message = add()
        message.body, encoding = encode(value, classes)
        if encoding:
            message.encoding = encoding


def to_stored(value: Any, classes: Any) -> bytes:
    """Give the bytes that a put stores."""
    return _packed(*encode(value, classes))


def unpacked(stored: bytes) -> Union[bytes, Unpacked]:
    """Prepare the bytes of a key for many uses, each of which would otherwise copy them twice."""
    with contextlib.suppress(DecodeError):
        value = Value.FromString(stored)
        body, encoding = value.body, value.encoding
        if (
            body
            and encoding in _ENCODINGS
            and len(stored) == _size_of(body, encoding)
            and stored[0] == _BODY_TAG
        ):
            return Unpacked(body, encoding)
    return stored


def _packed(body: bytes, encoding: Optional[int]) -> bytes:
    stored: bytes = Value(body=body or None, encoding=encoding or None).SerializeToString()
    return stored


def to_members(members: Set[Any], classes: Any) -> Set[bytes]:
    """Give the bytes of each member. The store compares them, so they are those of Cloudburst."""
    return {to_stored(_as_member(member, classes), classes) for member in members}


def value_of(key: str, stored: Stored, deserialize: bool, classes: Any) -> Any:
    """Give what a function or a client gets for a key."""
    if stored is None:
        return None
    lattice, data = stored
    if isinstance(data, Unpacked):
        return decode(*data, classes, f"the value of {key!r}") if deserialize else _packed(*data)
    if lattice:
        return _from_lattice(key, lattice, data, deserialize, classes)
    return _from_stored(key, data, classes) if deserialize else data


def is_instance(value: Any, module: str, name: str) -> bool:
    """Test for a class without importing it: it has no instance before somebody else has done so."""
    return module in sys.modules and isinstance(value, getattr(sys.modules[module], name, ()))


def _from_stored(key: str, stored: bytes, classes: Any) -> Any:
    try:
        value = Value.FromString(stored)
        body, encoding = value.body, value.encoding
        # Further fields may be the envelope of Cloudburst's branch aft-support.
        if len(stored) > len(body) + _FRAME_BYTES_MIN and len(stored) > _size_of(body, encoding):
            stored = KeyValuePair.FromString(stored).value or stored
            value = Value.FromString(stored)
            body, encoding = value.body, value.encoding
    except DecodeError:
        raise DecodeError(_FOREIGN.format(key)) from None
    # Some texts, such as "hi", parse as unknown fields, and would pass for empty bytes.
    if encoding not in _ENCODINGS or not (body or _EMPTY_VALUE.fullmatch(stored)):
        raise DecodeError(_FOREIGN.format(key))
    return decode(body, encoding, classes, f"the value of {key!r}")


def _size_of(body: bytes, encoding: int) -> int:
    """Count the bytes of a serialized ``Value``: a tag, a length in parts of 7 bits, and the fields."""
    return 1 + (len(body).bit_length() + 6) // 7 + len(body) + (2 if encoding else 0)


def _from_lattice(key: str, lattice: int, stored: bytes, deserialize: bool, classes: Any) -> Any:
    if lattice not in LATTICES:
        raise ValueError(f"the key {key!r} has Anna's lattice {lattice}, which Cloudburst cannot read")
    members = set(LATTICES[lattice].FromString(stored).values)
    if not deserialize:
        return members if lattice == SET else sorted(members)
    return _distinct([_from_stored(key, member, classes) for member in sorted(members)])


def _distinct(members: List[Any]) -> List[Any]:
    """Leave out repetitions. One member has several pickles if several Pythons have added it."""
    try:
        return [member for _, member in dict.fromkeys((type(member), member) for member in members)]
    except TypeError:
        # A client can store members that no Python set could have.
        return members


def _as_member(value: Any, classes: Any) -> Any:
    """Pickle a member ahead. The bytes of a pickle are stored like its value."""
    if type(value) is bytes or isinstance(value, str):
        return value
    return pickles.dumps_member(value, classes)


@functools.lru_cache(maxsize=1)
def _arrow_with_serializer() -> Any:
    try:
        arrow = import_module("pyarrow")
    except ImportError:
        return None
    return arrow if hasattr(arrow, "serialize") else None


def _decode_with_arrow(body: bytes) -> Any:
    arrow = _arrow_with_serializer()
    if arrow is None:
        raise ValueError(
            "an array or a data frame is in the format of a pyarrow before 12, which this process "
            "lacks; give all clients and executors a pyarrow on the same side of that version"
        )
    return arrow.deserialize(body)
