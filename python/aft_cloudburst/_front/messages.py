"""The messages of Anna's protocol, as far as Cloudburst's schedulers and clients use them."""

from .._protocol import wire

GET, PUT = 1, 2
LAST_WRITER_WINS, SET, ORDERED_SET = 1, 2, 5
KEY_MISSING, WRONG_LATTICE = 1, 4

_SCHEMA: wire.Schema = {
    "KeyTuple": wire.SCHEMA["KeyTuple"],
    "KeyRequest": [
        ("type", 1, "int32"),
        ("tuples", 2, "*KeyTuple"),
        ("response_address", 3, "string"),
        ("request_id", 4, "string"),
    ],
    "KeyResponse": [("type", 1, "int32"), ("tuples", 2, "*KeyTuple"), ("response_id", 3, "string")],
    "KeyAddressRequest": [
        ("response_address", 1, "string"),
        ("keys", 2, "*string"),
        ("request_id", 3, "string"),
    ],
    "KeyAddress": [("key", 1, "string"), ("ips", 2, "*string")],
    "KeyAddressResponse": [("addresses", 1, "*KeyAddress"), ("response_id", 3, "string")],
    "LWWValue": [("timestamp", 1, "uint64"), ("value", 2, "bytes")],
    "StringSet": [("keys", 1, "*string")],
}
_CLASSES = wire.classes_of("aft_cloudburst_anna", _SCHEMA)
KeyAddressRequest = _CLASSES["KeyAddressRequest"]
KeyAddressResponse = _CLASSES["KeyAddressResponse"]
KeyRequest = _CLASSES["KeyRequest"]
KeyResponse = _CLASSES["KeyResponse"]
KeyTuple = _CLASSES["KeyTuple"]
LWWValue = _CLASSES["LWWValue"]
StringSet = _CLASSES["StringSet"]
