"""The format in which Cloudburst stores a value: a protobuf message with a body and its kind."""

from __future__ import annotations

import functools
import importlib
from typing import Any

_PICKLED, _ARRAY, _TEXT = 0, 1, 2
_PROTOCOL = 4
"""The newest protocol of pickle that the Python 3.6 of Cloudburst's images reads."""
_PICKLE_BEGINS = b"\x80\x02", b"\x80\x03", b"\x80\x04", b"\x80\x05"


@functools.cache
def _message_class() -> Any:
    from google.protobuf import descriptor_pb2, message_factory

    field = descriptor_pb2.FieldDescriptorProto
    file = descriptor_pb2.FileDescriptorProto(name="aft/value.proto", package="aft.cb", syntax="proto3")
    fields = file.message_type.add(name="Value").field
    fields.add(name="body", number=1, type=field.TYPE_BYTES, label=field.LABEL_OPTIONAL)
    fields.add(name="kind", number=2, type=field.TYPE_INT32, label=field.LABEL_OPTIONAL)
    return message_factory.GetMessages([file])["aft.cb.Value"]


def encode(value: Any) -> bytes:
    """Give the stored bytes of a value."""
    if isinstance(value, set):
        raise TypeError(
            "Cloudburst merges a set, and stores it in another way; use a frozenset or a list"
        )
    if isinstance(value, str):
        message = _message_class()(body=value.encode(), kind=_TEXT)
    else:
        message = _message_class()(body=value if type(value) is bytes else _pickled(value))
    data: bytes = message.SerializeToString()
    return data


def decode(data: bytes) -> Any:
    """Give the value of stored bytes."""
    import pickle

    message = _parsed(data)
    if message.kind == _TEXT:
        return message.body.decode()
    if message.kind == _ARRAY and not message.body.startswith(_PICKLE_BEGINS):
        return _from_arrow(message.body)
    # Cloudburst does not mark bytes. But a pickle that cannot be loaded here must not pass for bytes.
    is_pickle = message.body.startswith(_PICKLE_BEGINS) and message.body.endswith(pickle.STOP)
    return pickle.loads(message.body) if is_pickle else message.body


def _parsed(data: bytes) -> Any:
    from google.protobuf.message import DecodeError

    try:
        message = _message_class().FromString(data)
        # Some texts, such as "hi", parse as unknown fields.
        message.DiscardUnknownFields()
        if message.ByteSize() == len(data):
            return message
    except DecodeError:
        pass
    raise ValueError("it is not in Cloudburst's format")


def _pickled(value: Any) -> bytes:
    """Only cloudpickle can store an object of a class that the script itself defines."""
    try:
        pickler = importlib.import_module("cloudpickle")
    except ImportError:
        pickler = importlib.import_module("pickle")
    data: bytes = pickler.dumps(value, protocol=_PROTOCOL)
    return data


def _from_arrow(body: bytes) -> Any:
    try:
        deserialize = importlib.import_module("pyarrow").deserialize
    except (ImportError, AttributeError):
        raise ValueError("it is an array or a data frame that needs a pyarrow older than 12") from None
    return deserialize(body)
