"""The fields of ``proto/*.proto`` that this package uses.

No generated code loads under both protobuf 3.6 and protobuf 4. So the classes are made at run time.
"""

from typing import Any, Dict, List, Tuple

from google.protobuf import descriptor_pb2, message_factory

#: For each message, the name, number and type of its fields. A type with ``*`` is repeated.
Schema = Dict[str, List[Tuple[str, int, str]]]

RUNNING, COMMITTED, ABORTED = 0, 1, 2
NO_ERROR, KEY_DNE, LATTICE, RETRY, INVALID = 0, 1, 4, 16, 17
LWW = 1

SCHEMA: Schema = {
    "TransactionTag": [
        ("id", 1, "string"),
        ("status", 2, "int32"),
        ("address", 3, "string"),
        ("error", 16, "int32"),
        ("detail", 17, "string"),
        ("token", 18, "bytes"),
    ],
    "CommitToken": [("id", 1, "string")],
    "MetadataRequest": [("tid", 1, "string"), ("address", 3, "string")],
    "CommitRequest": [("tid", 1, "string")],
    "KeyValuePair": [("key", 1, "string"), ("value", 2, "bytes")],
    "LWWValue": [("timestamp", 1, "uint64"), ("value", 2, "bytes")],
    "KeyTuple": [
        ("key", 1, "string"),
        ("lattice_type", 2, "int32"),
        ("error", 3, "int32"),
        ("payload", 4, "bytes"),
        ("ttl_ms", 16, "uint64"),
    ],
    "KeyRequest": [("tuples", 2, "*KeyTuple")],
    "KeyResponse": [("tuples", 2, "*KeyTuple"), ("error", 4, "int32"), ("detail", 16, "string")],
}


def _classes(package: str, schema: Schema) -> Dict[str, Any]:
    kinds = descriptor_pb2.FieldDescriptorProto
    file = descriptor_pb2.FileDescriptorProto(name=f"{package}.proto", package=package, syntax="proto3")
    for message_name, fields in schema.items():
        message = file.message_type.add(name=message_name)
        for name, number, written in fields:
            kind = written.lstrip("*")
            label = kinds.LABEL_OPTIONAL if kind == written else kinds.LABEL_REPEATED
            field = message.field.add(name=name, number=number, label=label)
            if kind in schema:
                field.type, field.type_name = kinds.TYPE_MESSAGE, f".{package}.{kind}"
            else:
                field.type = getattr(kinds, f"TYPE_{kind.upper()}")
    made = message_factory.GetMessages([file])
    return {name: made[f"{package}.{name}"] for name in schema}


_CLASSES = _classes("aft_cloudburst", SCHEMA)
CommitRequest = _CLASSES["CommitRequest"]
CommitToken = _CLASSES["CommitToken"]
KeyRequest = _CLASSES["KeyRequest"]
KeyResponse = _CLASSES["KeyResponse"]
KeyValuePair = _CLASSES["KeyValuePair"]
LWWValue = _CLASSES["LWWValue"]
MetadataRequest = _CLASSES["MetadataRequest"]
TransactionTag = _CLASSES["TransactionTag"]
