"""Bytes that are made and read by hand mean what the protobuf library takes them for."""

import itertools

import pytest

from aft._protocol import encoding
from aft._protocol.arguments import DELETION
from aft._protocol.flow import Reply, Request
from aft._protocol.replies import value_in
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
        encoding.BRANCH + (7).to_bytes(8, "little"): Request(branch=7),
        encoding.WANTS_ID: Request(wants_id=True),
        encoding.generated_once("x"): Request(once=v1.Once(id="x", is_generated=True)),
        encoding.field(encoding.ATTEMPT, b"x"): Request(attempt="x"),
        encoding.field(encoding.AFTER, b"x"): Request(after=[b"x"]),
        encoding.field(encoding.TRACEPARENT, b"x"): Request(traceparent="x"),
        **{field: Request(isolation=level) for level, field in enumerate(encoding.ISOLATIONS)},
    }
    assert list(map(Request.FromString, fields)) == list(fields.values())


def reply_with(entry, **fields):
    return Reply(results=[v1.StepResult(entries=[entry])], **fields)


def test_a_value_is_that_of_the_library():
    plain = 0
    for key, size, more, of_reply in itertools.product(
        KEYS,
        [None, *SIZES[:-1]],
        [{}, {"timestamp_ns": 1 << 61}, {"timestamp_ns": 1 << 61, "expires_ms": 1 << 41}],
        [{}, {"state": v1.STATE_RUNNING, "isolation": v1.ISOLATION_SERIALIZABLE}],
    ):
        value = None if size is None else (b"\x18\x81\x12" * size)[:size]
        message = reply_with(v1.Entry(key=key, value=value, **more), **of_reply).SerializeToString()
        found = encoding.value_or_reply(message)
        plain += isinstance(found, bytes)
        assert (found if isinstance(found, bytes) else value_in(found)) == value
    assert plain > 100


@pytest.mark.parametrize(
    "reply",
    [
        reply_with(v1.Entry(key="k", value=b"set", lattice=2)),
        reply_with(v1.Entry(key="k", value=b"1"), error=v1.Failure(code="ABORTED")),
        reply_with(v1.Entry(key="k", value=b"1"), replayed=True),
        Reply(),
    ],
)
def test_a_reply_that_says_more_than_a_value_is_decoded(reply):
    assert encoding.value_or_reply(reply.SerializeToString()) == reply
