"""Bytes that are made and read by hand mean what the protobuf library takes them for."""

import itertools

import pytest

from aft._protocol import encoding, usual_replies
from aft._protocol.arguments import DELETION
from aft._protocol.flow import Reply, Request
from aft._protocol.replies import value_in
from aft._wire import aft_pb2 as wire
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
        found = usual_replies.value_or_reply(message)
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
    assert usual_replies.value_or_reply(reply.SerializeToString()) == reply


IDS = ["a", "2", "order*2\t1", "a2\x03b", "ü", "x" * 50, "x" * 127, "x" * 128]
NODES = ["10.0.0.2", "[::1]:200", "X", "n" * 32, "n" * 33, ""]
MORE = [{}, {"isolation": v1.ISOLATION_SERIALIZABLE}]
UNUSUAL = [
    {"replayed": True},
    {"error": v1.Failure(code="ABORTED")},
    {"next_id": "n" * 36},
    {"result": v1.StoredResult(format=v1.RESULT_FORMAT_NOT_STORED)},
    # This value looks like the timestamp that ends a usual reply.
    {"result": v1.StoredResult(value=b"@" + b"\x80" * 8 + b"\x01")},
    {"state": v1.STATE_UNKNOWN},
]


def test_the_names_of_a_beginning_are_those_of_the_library():
    plain = 0
    for chosen, node, more, size in itertools.product(IDS, NODES, MORE + UNUSUAL, [None, *SIZES[:-1]]):
        names = "a=2E-1.00ff", chosen, node
        fields = {"state": v1.STATE_RUNNING, "attempt": names[0], "id": chosen, "node": node, **more}
        bare = Reply(**fields)
        assert usual_replies.names_or_reply(bare.SerializeToString()) in [bare, more in MORE and names]
        value = None if size is None else (b'"\x01a*\x01a2\x01a' * size)[:size]
        reply = reply_with(v1.Entry(key="k", value=value, timestamp_ns=1 << 61), **fields)
        message = reply.SerializeToString()
        found = usual_replies.first_value_or_reply(message)
        assert found in [reply, more in MORE and (value, names, message)]
        plain += isinstance(found, tuple)
    assert plain > 100


def test_the_token_of_a_commit_is_that_of_the_library():
    plain, tokens = 0, [b"t", b"@" + b"\x80" * 8 + b"\x01", b"\n" * 127, b"t" * 128]
    for token, results, more in itertools.product(tokens, [0, 1, 2], [{}, *UNUSUAL]):
        fields = {"state": v1.STATE_COMMITTED, "token": token, "timestamp_ns": 1 << 61, **more}
        reply = Reply(results=[v1.StepResult()] * results, **fields)
        found = usual_replies.token_or_reply(reply.SerializeToString())
        assert found in [reply, not more and token]
        plain += isinstance(found, bytes)
    assert plain == 6


def test_the_place_of_a_commit_is_that_of_the_library():
    for attempt, node, incarnation, number, timestamp in itertools.product(
        ["a.0", "x" * 18, "x" * 145],
        NODES,
        ["00ff", "i" * 32, ""],
        [0, 1, 40, 128, 1 << 40],
        [0, 1 << 61],
    ):
        token = wire.CommitToken(
            id=attempt, node=node, incarnation=incarnation, number=number, timestamp=timestamp
        )
        place = usual_replies.place_of(token.SerializeToString())
        assert place == ((incarnation, number) if node else None)
