"""Bytes that are made by hand mean what the protobuf library takes them for."""

import itertools

import pytest

from aft._protocol import encoding
from aft._protocol.arguments import DELETION
from aft._protocol.flow import Request
from aft._wire import v1_pb2 as v1

KEYS = ["k", "ü\n\x12", *("k" * size for size in (119, 123, 124, 127, 128, 20_000))]
SIZES = [0, 1, 100, 127, 128, 1280, 16_300, 16_383, 16_384, 70_000, 3_000_000]


@pytest.mark.parametrize("key", KEYS, ids=len)
def test_steps_are_those_of_the_library(key):
    lifetimes = itertools.cycle([{}, {"ttl_ms": 5000, "keep_ttl": True}, {"expires_ms": 1 << 41}])
    writes = [(key, b"", DELETION), *((key, b"v" * size, next(lifetimes)) for size in SIZES)]
    fields = [encoding.get_step(key), encoding.get_many_step(KEYS), *encoding.put_step(writes)]
    made = encoding.joined([*fields, encoding.add_step(key, -(10**200), {"ttl_ms": 7})])
    changes = [v1.Change(key=key, value=value, **lifetime) for key, value, lifetime in writes]
    assert list(encoding.parsed(made).steps) == [
        v1.Step(get=v1.Get(keys=[key])),
        v1.Step(get=v1.Get(keys=KEYS)),
        v1.Step(put=v1.Put(changes=changes)),
        v1.Step(add=v1.Add(key=key, amount=str(-(10**200)), ttl_ms=7)),
    ]
    assert len(made) == len(bytes(made))


def test_fields_are_those_of_the_library():
    fields = {
        encoding.BEGIN: Request(begin=v1.Begin()),
        encoding.COMMIT: Request(commit=v1.Commit()),
        encoding.HAND_ON: Request(hand_on=v1.Mark()),
        encoding.WANTS_ID: Request(wants_id=True),
        encoding.generated_once("x"): Request(once=v1.Once(id="x", is_generated=True)),
        encoding.field(encoding.ATTEMPT, b"x"): Request(attempt="x"),
        encoding.field(encoding.AFTER, b"x"): Request(after=[b"x"]),
        encoding.field(encoding.TRACEPARENT, b"x"): Request(traceparent="x"),
        **{field: Request(isolation=level) for level, field in encoding.ISOLATIONS.items()},
    }
    assert list(map(Request.FromString, fields)) == list(fields.values())
