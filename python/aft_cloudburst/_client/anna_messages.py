"""The fields of Anna's messages, and of one of the original AFT, that the client uses."""

from .._protocol import wire

SCHEMA: wire.Schema = {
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
    "KeyResponse": [("tuples", 2, "*KeyTuple"), ("response_id", 3, "string"), ("detail", 16, "string")],
    "LWWValue": [("timestamp", 1, "uint64")],
}

_CLASSES = wire.classes_of("aft_cloudburst_anna", SCHEMA)
KeyRequest = _CLASSES["KeyRequest"]
KeyResponse = _CLASSES["KeyResponse"]
KeyValuePair = _CLASSES["KeyValuePair"]
LWWValue = _CLASSES["LWWValue"]
