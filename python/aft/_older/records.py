"""The record in which a sidecar keeps the result of a transaction id."""

from __future__ import annotations

from aft._protocol.arguments import RESERVED
from aft._wire import v1_pb2 as v1
from aft.ids import name_of_id

RESULT_LIFETIME_MS = 4 * 3_600_000
"""Twice the default retry window of a sidecar. For so long, the sidecar keeps outcomes."""

_FORMATS = {
    v1.RESULT_FORMAT_JSON: b"j",
    v1.RESULT_FORMAT_BYTES: b"b",
    v1.RESULT_FORMAT_PICKLE: b"p",
    v1.RESULT_FORMAT_TAGGED_JSON: b"-t",
    v1.RESULT_FORMAT_NOT_STORED: b"-?",
    v1.RESULT_FORMAT_PENDING: b"-!",
    v1.RESULT_FORMAT_NONE: b"-",
}
"""A record has the first byte of its format, the length of the fingerprint, the fingerprint, the second
byte of its format, and the value."""


def result_key(id: str) -> str:  # noqa: A002
    """Give the key of the record of a transaction id."""
    return f"{RESERVED}results/{name_of_id(id)}"


def record_of(fingerprint: bytes, result: v1.StoredResult) -> bytes:
    """Make the record of a result."""
    code = _FORMATS[result.format]
    return code[:1] + bytes([len(fingerprint)]) + fingerprint + code[1:] + result.value


def parse_record(record: bytes | None, result: v1.StoredResult) -> bytes:
    """Fill in the result of a record. Returns the fingerprint."""
    if record is None:
        return b""
    body_at = 2 + (record[1:2] or b"\0")[0]
    coded = record[:1] + record[body_at:]
    result.format = v1.RESULT_FORMAT_NOT_STORED
    for number, code in _FORMATS.items():
        if coded.startswith(code) and (code != b"-" or coded == code):
            result.format, result.value = number, coded[len(code) :]
            break
    return record[2:body_at]
