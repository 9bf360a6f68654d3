"""Codecs turn the values of a program into the bytes that a store keeps, and back."""

from __future__ import annotations

import importlib
import io
import json
import math
from typing import TYPE_CHECKING, Any, Protocol, TypeAlias

from aft import _cloudburst_values
from aft.errors import InvalidRequest, Unsupported, WrongType, about_key, quoted, shortened

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    # With this default, `Client` and `Transaction` without a parameter have values of bytes.
    V = TypeVar("V", default=bytes)
else:
    from typing import TypeVar

    V = TypeVar("V")

__all__ = ["BYTES", "CLOUDBURST", "JSON", "MSGPACK", "NUMPY", "PICKLE", "TEXT", "Codec"]

Value: TypeAlias = bytes | bytearray | memoryview


class Codec(Protocol[V]):
    """Turns values into bytes, and back. Any object with these two methods is a codec.

    If a method raises, the client raises ``InvalidRequest``, which names the key.
    """

    def encode(self, value: V, /) -> Value:
        """Give the bytes of a value. A ``memoryview`` of the value's own memory saves a copy."""
        ...

    def decode(self, data: bytes, /) -> V:
        """Give the value of stored bytes. The value may keep a view of ``data``."""
        ...


class _Named:
    """A codec of this module. It is pickled by name, so it stays the same object."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __repr__(self) -> str:
        return f"aft.{self._name}"

    def __reduce__(self) -> str:
        return self._name


class _Bytes(_Named):
    def encode(self, value: bytes, /) -> Value:
        return value

    def decode(self, data: bytes, /) -> bytes:
        return data


class _Text(_Named):
    def encode(self, value: str, /) -> Value:
        return str.encode(value)

    def decode(self, data: bytes, /) -> str:
        return data.decode()


class _Json(_Named):
    def encode(self, value: Any, /) -> Value:
        return json.dumps(value, allow_nan=False, ensure_ascii=False, separators=(",", ":")).encode()

    def decode(self, data: bytes, /) -> Any:
        return json.loads(data)


class _Pickle(_Named):
    def encode(self, value: Any, /) -> Value:
        import pickle

        # A fixed protocol: functions with another version of Python read the same store.
        return pickle.dumps(value, protocol=5)

    def decode(self, data: bytes, /) -> Any:
        import pickle

        return pickle.loads(data)


class _Msgpack(_Named):
    def encode(self, value: Any, /) -> Value:
        data: bytes = _optional("msgpack").packb(value)
        return data

    def decode(self, data: bytes, /) -> Any:
        return _optional("msgpack").unpackb(data, strict_map_key=False)


class _Numpy(_Named):
    def encode(self, value: Any, /) -> Value:
        numpy = _optional("numpy")
        if not isinstance(value, numpy.ndarray) or value.dtype.hasobject:
            raise TypeError("it is no array, or its elements are Python objects")
        npy, head = numpy.lib.format, io.BytesIO()
        fields = npy.header_data_from_array_1_0(value)
        npy.write_array_header_1_0(head, fields)
        elements = value.ravel("F" if fields["fortran_order"] else "C")
        return b"".join((head.getvalue(), elements.view(numpy.uint8)))

    def decode(self, data: bytes, /) -> Any:
        numpy = _optional("numpy")
        npy, file = numpy.lib.format, io.BytesIO(data)
        is_first_format = npy.read_magic(file) == (1, 0)
        read_head = npy.read_array_header_1_0 if is_first_format else npy.read_array_header_2_0
        shape, is_fortran, dtype = read_head(file)
        elements = numpy.frombuffer(data, dtype, math.prod(shape), file.tell())
        return elements.reshape(shape, order="F" if is_fortran else "C")


class _Cloudburst(_Named):
    def encode(self, value: Any, /) -> Value:
        return _cloudburst_values.encode(value)

    def decode(self, data: bytes, /) -> Any:
        return _cloudburst_values.decode(data)


def _optional(package: str) -> Any:
    try:
        return importlib.import_module(package)
    except ImportError as error:
        why = f"this codec needs the package {package}: pip install {package}"
        raise Unsupported(why) from error


BYTES: Codec[bytes] = _Bytes("BYTES")
"""The default: values are ``bytes``. Writes also take a ``bytearray`` or a ``memoryview``."""

TEXT: Codec[str] = _Text("TEXT")
"""Values are ``str``, stored as UTF-8."""

JSON: Codec[Any] = _Json("JSON")
"""Values are stored as JSON. A tuple reads as a list, and the keys of a ``dict`` read as ``str``."""

PICKLE: Codec[Any] = _Pickle("PICKLE")
"""Values are pickled. Every program that can write the store can then run code in the reader."""

MSGPACK: Codec[Any] = _Msgpack("MSGPACK")
"""Values are stored as MessagePack. Needs the package ``msgpack``."""

NUMPY: Codec[Any] = _Numpy("NUMPY")
"""Values are arrays of the package ``numpy``, stored in the format ``.npy``. An array that was read is a
read-only view of the received bytes, and no copy."""

CLOUDBURST: Codec[Any] = _Cloudburst("CLOUDBURST")
"""Values are stored as Cloudburst's functions and clients store them, so each side can read and
update those of the other. Needs no Cloudburst. Most values are pickled, so the warning at ``PICKLE``
applies."""


def checked_codec(codec: Codec[Any] | None) -> Codec[Any]:
    """Return a codec, or raise if the object is none. ``None`` stands for `BYTES`."""
    if codec is None:
        return BYTES
    if not (hasattr(codec, "encode") and hasattr(codec, "decode")):
        raise WrongType(
            f"codec is {quoted(codec)}, and must have the methods encode and decode, as aft.JSON has"
        )
    return codec


def encoded(codec: Codec[Any], key: str, value: Any) -> Value:
    """Give the bytes of a key's value. Bytes are copied only when they are sent."""
    if codec is not BYTES:
        try:
            value = codec.encode(value)
        except Unsupported:
            raise
        except Exception as error:
            raise _refused(codec, "encode", key, error) from error
    if not isinstance(value, (bytes, bytearray, memoryview)):
        what = "the value" if codec is BYTES else "the codec's encoding"
        why = f"{what} of {quoted(key)} must be bytes, not {type(value).__name__}"
        raise about_key(WrongType(why), key)
    return value


def decoded(codec: Codec[V], key: str, data: bytes) -> V:
    """Give the value of a key's bytes."""
    try:
        return codec.decode(data)
    except Unsupported:
        raise
    except Exception as error:
        raise _refused(codec, "decode", key, error) from error


def _refused(codec: Codec[Any], verb: str, key: str, error: Exception) -> InvalidRequest:
    why = f"{quoted(codec)} cannot {verb} the value of {quoted(key)}: {shortened(str(error))}"
    return about_key(InvalidRequest(why), key)
