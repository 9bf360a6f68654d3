"""The fields of ``proto/*.proto`` that this package uses.

No generated code loads under both protobuf 3.6 and protobuf 4. So the classes are made at run time.
"""

from typing import Any, Dict, List, Tuple

from google.protobuf import descriptor_pb2, message_factory

#: For each message, the name, number and type of its fields. A type with ``*`` is repeated.
Schema = Dict[str, List[Tuple[str, int, str]]]

RESULT_FORMAT_BYTES, RESULT_FORMAT_NOT_STORED = 2, 5
ISOLATION_READ_ATOMIC, ISOLATION_UPDATE_ATOMIC = 0, 1
SET, ORDERED_SET = 2, 5

SCHEMA: Schema = {
    "TransactRequest": [
        ("attempt", 1, "string"),
        ("begin", 2, "Begin"),
        ("steps", 3, "*Step"),
        ("commit", 4, "Commit"),
        ("abort", 5, "Mark"),
        ("hand_on", 6, "Mark"),
        ("once", 9, "Once"),
        ("isolation", 10, "int32"),
        ("after", 11, "*bytes"),
        ("wants_limits", 15, "bool"),
        ("wants_id", 16, "bool"),
        ("reserved", 17, "bool"),
        ("fresh", 18, "bool"),
        ("is_future", 23, "bool"),
        ("resume", 24, "Resume"),
        ("seal", 25, "Seal"),
        ("keep_open", 26, "bool"),
        ("function", 27, "Function"),
        ("lag_max_ms", 30, "uint32"),
    ],
    "Function": [("name", 1, "string"), ("has_siblings", 3, "bool")],
    "Resume": [("tokens", 1, "*string"), ("is_alone", 2, "bool")],
    "Seal": [("chars_max", 1, "uint32"), ("insists", 2, "bool")],
    "Begin": [],
    "Mark": [],
    "Once": [("id", 1, "string"), ("fingerprint", 4, "bytes"), ("is_generated", 5, "bool")],
    "Step": [("get", 1, "Get"), ("put", 3, "Put"), ("merge", 23, "Merge")],
    "Get": [("keys", 1, "*string"), ("known_versions", 3, "*fixed64"), ("sets", 4, "bool")],
    "Merge": [
        ("key", 1, "string"),
        ("members", 2, "*bytes"),
        ("claims", 3, "*bytes"),
        ("is_update", 4, "bool"),
        ("is_ordered", 5, "bool"),
    ],
    "SetValue": [("values", 1, "*bytes")],
    "Put": [("changes", 1, "*Change")],
    "Change": [
        ("key", 1, "string"),
        ("value", 2, "bytes"),
        ("ttl_ms", 3, "uint64"),
        ("deletes", 4, "bool"),
    ],
    "Commit": [("result", 1, "StoredResult")],
    "StoredResult": [("format", 1, "int32"), ("value", 2, "bytes")],
    "TransactResponse": [
        ("error", 1, "Failure"),
        ("results", 3, "*StepResult"),
        ("attempt", 4, "string"),
        ("id", 5, "string"),
        ("token", 7, "bytes"),
        ("timestamp_ns", 8, "uint64"),
        ("replayed", 9, "bool"),
        ("result", 10, "StoredResult"),
        ("limits", 12, "LimitsResponse"),
        ("next_id", 13, "string"),
        ("next_token", 15, "string"),
    ],
    "Failure": [
        ("code", 1, "string"),
        ("reason", 2, "string"),
        ("detail", 3, "string"),
        ("key", 4, "string"),
    ],
    "StepResult": [("entries", 1, "*Entry")],
    "Entry": [
        ("key", 1, "string"),
        ("value", 2, "bytes"),
        ("timestamp_ns", 3, "uint64"),
        ("expires_ms", 4, "uint64"),
        ("lattice", 6, "uint32"),
    ],
    "LimitsResponse": [
        ("message_bytes_max", 2, "uint64"),
        ("isolation", 4, "int32"),
        ("idle_ms", 11, "uint64"),
        ("features", 14, "*string"),
        ("unready", 15, "string"),
    ],
    "CommitToken": [
        ("id", 1, "string"),
        ("node", 2, "string"),
        ("incarnation", 3, "string"),
        ("number", 4, "uint64"),
        ("timestamp", 5, "uint64"),
    ],
    "TransactionTag": [("id", 1, "string")],
    # Without its key: Cloudburst tries this on each value, and protobuf logs each key that is no UTF-8.
    "KeyValuePair": [("value", 2, "bytes")],
    "KeyTuple": [
        ("key", 1, "string"),
        ("lattice_type", 2, "int32"),
        ("error", 3, "int32"),
        ("payload", 4, "bytes"),
        ("address_cache_size", 5, "uint32"),
        ("invalidate", 6, "bool"),
    ],
    "KeyRequest": [
        ("type", 1, "int32"),
        ("tuples", 2, "*KeyTuple"),
        ("response_address", 3, "string"),
        ("request_id", 4, "string"),
    ],
    "KeyResponse": [
        ("tuples", 2, "*KeyTuple"),
        ("response_id", 3, "string"),
        ("error", 4, "int32"),
        ("detail", 16, "string"),
    ],
    "LWWValue": [("timestamp", 1, "uint64")],
}


def classes_of(package: str, schema: Schema) -> Dict[str, Any]:
    """Make the classes of these messages."""
    kinds = descriptor_pb2.FieldDescriptorProto
    # In protobuf 3.6, only this syntax tells an empty value from none.
    file = descriptor_pb2.FileDescriptorProto(name=f"{package}.proto", package=package, syntax="proto2")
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


_CLASSES = classes_of("aft_cloudburst", SCHEMA)
CommitToken = _CLASSES["CommitToken"]
Entry = _CLASSES["Entry"]
KeyRequest = _CLASSES["KeyRequest"]
KeyResponse = _CLASSES["KeyResponse"]
LWWValue = _CLASSES["LWWValue"]
KeyTuple = _CLASSES["KeyTuple"]
KeyValuePair = _CLASSES["KeyValuePair"]
Merge = _CLASSES["Merge"]
SetValue = _CLASSES["SetValue"]
TransactionTag = _CLASSES["TransactionTag"]
TransactRequest = _CLASSES["TransactRequest"]
TransactResponse = _CLASSES["TransactResponse"]
#: A field that Cloudburst's messages lack. It carries the context of a ``FunctionCall``, and names the
#: call in a direct response.
Note = classes_of("aft_cloudburst_note", {"Note": [("text", 2000, "string")]})["Note"]
