"""Without a named serializer, a function with an id commits with any return value."""

import dataclasses
import datetime
import logging

import pytest

import aft
from aft import dag
from aft._flows.running import runs
from aft.testing import FakeAft, MemorySidecar
from tests.sidecar import BINARY


@dataclasses.dataclass
class Order:
    item: str


STORED = [
    b"",
    b"\xff",
    (1, 2),
    {1: 2},
    {1},
    frozenset({(1, b"a")}),
    [bytearray(b"a"), {"a": ()}],
    -1e999,
]
NOT_STORED = [Order("lamp"), [datetime.date(2020, 1, 1)], "x" * (2 << 20), bytes(2 << 20), "\ud800"]


def by_run(client, value):
    return client.run(lambda txn: txn.put("k", b"1") or value, id="event")


def by_decorator(client, value):
    return aft.transactional(client=client)(lambda txn: txn.put("k", b"1") or value).once("event")


def by_dag(client, value):
    function = dag.function(lambda txn: txn.put("k", b"1") or value)
    return dag.run(lambda: dag.call(function), client=client, id="event")


CALLS = pytest.mark.parametrize("call", [by_run, by_decorator, by_dag])


@CALLS
@pytest.mark.parametrize("value", STORED, ids=repr)
def test_built_in_values_are_replayed_exactly(call, value, caplog):
    client = FakeAft().client()
    assert call(client, value).value == value
    replay = call(client, None)
    assert (replay.replayed, replay.has_value, repr(replay.value)) == (True, True, repr(value))
    assert not caplog.records


@CALLS
@pytest.mark.parametrize("value", NOT_STORED, ids=lambda value: type(value).__name__)
def test_other_values_commit_with_one_warning(call, value, caplog, monkeypatch):
    monkeypatch.setattr(runs, "_warned_of", set())
    for fake in (FakeAft(), FakeAft()):
        first, replay = call(fake.client(), value), call(fake.client(), None)
        assert (first.value, first.has_value, fake.values) == (value, True, {"k": b"1"})
        assert (replay.replayed, replay.has_value) == (True, False)
        with pytest.raises(aft.AlreadyCommitted, match="was not stored"):
            _ = replay.value
    assert [record.levelno for record in caplog.records] == [logging.WARNING]


def test_the_fingerprint_is_checked_without_a_value():
    client = FakeAft().client()
    client.run(lambda txn: Order("lamp"), id="event", fingerprint="lamp")
    with pytest.raises(aft.InvalidRequest, match="another fingerprint"):
        client.run(lambda txn: Order("desk"), id="event", fingerprint="desk")


def test_the_default_loads_no_pickle():
    client = FakeAft().client()
    client.run(lambda txn: Order("lamp"), id="event", serializer="pickle")
    with pytest.raises(aft.InvalidRequest, match="serializer='pickle'"):
        client.run(lambda txn: None, id="event")


@pytest.mark.parametrize(("value", "serializer"), [({"a": [1]}, "json"), (b"1", "bytes")])
def test_a_named_serializer_reads_what_the_default_has_stored(value, serializer):
    client = FakeAft().client()
    client.run(lambda txn: value, id="event")
    assert client.run(lambda txn: None, id="event", serializer=serializer).value == value


@pytest.mark.skipif(BINARY is None, reason="the daemon is not built")
def test_a_value_above_the_limit_of_the_sidecar_commits():
    with MemorySidecar("--value-bytes-max=1024", program=BINARY) as sidecar:
        by_run(sidecar.client(), "x" * 5000)
        assert not by_run(sidecar.client(), None).has_value
        assert sidecar.values == {"k": b"1"}
