"""A client of the batched request that adds nothing of its own."""

from __future__ import annotations

import struct

from aft._wire import v1_pb2 as v1

from wire import Calling

TRANSACT = 8
RESERVED = "_aft."


class Door(Calling):
    def submit(self, *steps, **fields):
        self.submit_bytes(v1.TransactRequest(steps=steps, **fields).SerializeToString())

    def submit_bytes(self, message):
        self.number += 1
        self.stream.sendall(struct.pack(">IIB", 5 + len(message), self.number, TRANSACT) + message)

    def response(self):
        return v1.TransactResponse.FromString(self.receive_numbered(70)[1])

    def ask(self, *steps, **fields):
        self.submit(*steps, **fields)
        return self.response()

    def do(self, *steps, **fields):
        response = self.ask(*steps, **fields)
        assert not response.HasField("error"), response.error
        return response

    def refusal(self, *steps, **fields):
        error = self.ask(*steps, **fields).error
        return error.code, error.reason

    def entry(self, key, **fields):
        return self.do(get(key, content_types=True), **fields).results[0].entries[0]

    def value(self, key, **fields):
        entry = self.entry(key, **fields)
        return entry.value if entry.HasField("value") else None

    def reserved_keys(self, purpose=""):
        page = self.do({"scan": {"prefix": RESERVED + purpose}}, reserved=True).results[0]
        return [entry.key for entry in page.entries]


def get(*keys, **fields):
    return {"get": {"keys": keys, **fields}}


def put(key, value=b"v", **fields):
    return {"put": {"changes": [{"key": key, "value": value, **fields}]}}


def delete(key):
    return put(key, b"", deletes=True)


def add(key, amount=1, **fields):
    return {"add": {"key": key, "amount": str(amount), **fields}}


def has_version(key, version):
    return {"check": {"key": key, "one_of": {"versions": [version]}}}


def is_missing(key):
    return {"check": {"key": key, "none_of": {"any": True}}}


def json_result(text, **fields):
    return {"result": {"format": v1.RESULT_FORMAT_JSON, "value": text, **fields}}
