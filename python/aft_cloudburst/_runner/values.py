"""Cloudburst's formats of values and code. Each library is imported only for a value that needs it."""

import functools
import pickle
import re
import sys
from importlib import import_module
from typing import Any, Callable, Optional, Tuple

from google.protobuf.message import DecodeError

from .._protocol import wire
from .._upstream.code_pickles import own_globals
from .._upstream.plain_pickles import is_plain
from .messages import ENCODING_DEFAULT, ENCODING_NUMPY, ENCODING_STRING, Value
from .refs import CloudburstReference, unpickle, with_cloudbursts_name

#: The newest protocol of pickle that Python 3.6 knows.
_PROTOCOL = 4
#: How a pickle of the protocols 2 to 5 begins.
_PICKLE = re.compile(b"\x80[\x02-\x05]")
_ATOMS = frozenset([type(None), bool, int, float])
_ENCODINGS = ENCODING_DEFAULT, ENCODING_NUMPY, ENCODING_STRING
#: The serialized values whose body is empty.
_EMPTY_VALUE = re.compile(b"(\x0a\x00)?(\x10[\x00-\x02])?")
_FOREIGN = (
    "the value of {!r} is not in Cloudburst's format; write it with put_object, or with the codec "
    "aft.CLOUDBURST, or get its bytes with deserialize=False"
)


def decode(body: bytes, encoding: int) -> Any:
    """Give the Python value for the fields of a ``Value``."""
    if encoding == ENCODING_STRING:
        return body.decode()
    if not body:
        return body
    # Whoever has no serializer of pyarrow pickles arrays.
    if encoding == ENCODING_NUMPY:
        return unpickle(body) if _looks_pickled(body) else _decode_with_arrow(body)
    try:
        return unpickle(body)
    except Exception:
        # Cloudburst sends a caller's own bytes under the same encoding as a pickle.
        if _looks_pickled(body):
            raise
        return body


def encode(value: Any) -> Tuple[bytes, Optional[int]]:
    """Give the fields of a ``Value``. The default encoding is ``None``, so that it is not written."""
    if type(value) in _ATOMS:
        return pickle.dumps(value, _PROTOCOL), None
    if type(value) is bytes:
        return value, None
    if isinstance(value, str):
        return str.encode(value), ENCODING_STRING
    if _is_instance(value, "numpy", "ndarray") or _is_instance(value, "pandas", "DataFrame"):
        arrow = _arrow_with_serializer()
        body = arrow.serialize(value).to_buffer().to_pybytes() if arrow else _pickle(value)
        return body, ENCODING_NUMPY
    if _is_instance(value, "cloudburst.shared.future", "CloudburstFuture"):
        return _pickle(CloudburstReference(value.obj_id, True)), None
    return _pickle(value), None


def to_stored(value: Any) -> bytes:
    """Give the bytes that a put stores."""
    body, encoding = encode(value)
    stored: bytes = Value(body=body or None, encoding=encoding).SerializeToString()
    return stored


def from_stored(key: str, stored: bytes) -> Any:
    """Undo `to_stored`. The key is for the error."""
    try:
        value = Value.FromString(stored)
    except DecodeError:
        raise DecodeError(_FOREIGN.format(key)) from None
    body, encoding = value.body, value.encoding
    # Some texts, such as "hi", parse as unknown fields, and would pass for empty bytes.
    if encoding not in _ENCODINGS or not (body or _EMPTY_VALUE.fullmatch(stored)):
        raise DecodeError(_FOREIGN.format(key))
    return decode(body, encoding)


def from_set(key: str, lattice: int, stored: bytes, deserialize: bool) -> Any:
    """List the members of one of Anna's sets."""
    if lattice not in (wire.SET, wire.ORDERED_SET):
        raise NotImplementedError(
            f"the key {key!r} has Anna's lattice {lattice}, which is not supported"
        )
    members = sorted(wire.SetValue.FromString(stored).values)
    return [from_stored(key, member) for member in members] if deserialize else members


def load_function(code: bytes) -> Callable[..., Any]:
    """Give the function in the body of a registration."""
    pickled = Value.FromString(code).body
    # `own_globals` changes an old cloudpickle only if that has been imported.
    if b"cloudpickle" in pickled:
        import_module("cloudpickle")
    with own_globals(is_wanted=True):
        function: Callable[..., Any] = unpickle(pickled)
    if isinstance(function, tuple):
        raise NotImplementedError("a class with its arguments is not supported yet; register a function")
    return function


def _looks_pickled(body: bytes) -> bool:
    return _PICKLE.match(body) is not None and body.endswith(pickle.STOP)


def _is_instance(value: Any, module: str, name: str) -> bool:
    # A class has no instance before somebody has imported its module.
    return module in sys.modules and isinstance(value, getattr(sys.modules[module], name, ()))


def _pickle(value: Any) -> bytes:
    pickler, is_in_c = _pickler()
    # The cloudpickle that Cloudburst pins is written in Python, and so is worth avoiding.
    if not is_in_c and is_plain(value):
        return pickle.dumps(value, _PROTOCOL)
    return with_cloudbursts_name(pickler.dumps(value, _PROTOCOL))


@functools.lru_cache(maxsize=1)
def _pickler() -> Tuple[Any, bool]:
    """Give the module that pickles values, and whether it does so in C."""
    try:
        cloudpickle = import_module("cloudpickle")
    except ImportError:
        # Without it, only the functions of modules can be loaded, and these need no more than pickle.
        return pickle, True
    return cloudpickle, issubclass(cloudpickle.CloudPickler, pickle.Pickler)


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
            "an array or a data frame is in the format of a pyarrow before 12, which this executor "
            "lacks; give all clients and executors a pyarrow on the same side of that version"
        )
    return arrow.deserialize(body)
