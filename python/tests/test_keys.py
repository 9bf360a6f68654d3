"""Keys can be deleted and listed, and values expire."""

from __future__ import annotations

from datetime import datetime, timedelta, timezone
from typing import Any

import pytest

import aft
from aft._flows.running.scans import PAGE_KEYS
from aft.testing import FakeAft, Fault
from tests.world import World


def test_a_deleted_key_reads_as_if_it_never_had_a_value(world: World) -> None:
    client = world.client
    client.put_many({"a": b"1", "b": b"1", "c": b"1"})
    with client.transaction() as txn:
        txn.delete("a")
        assert txn.get_many(["a", "b"]) == {"a": None, "b": b"1"}
        assert client.get("a") == b"1"
        txn.delete_many(["b", "never"])
    assert client.get_many(["a", "b", "c", "never"]) == {"a": None, "b": None, "c": b"1", "never": None}
    client.delete("c")
    assert client.get("c") is None
    client.put("c", b"2")
    assert client.get("c") == b"2"


def test_who_sees_a_write_sees_the_delete_of_the_same_transaction(world: World) -> None:
    client = world.client
    client.put_many({"old": b"1", "new": b"0"})
    with client.transaction() as reader:
        assert reader.get("new") == b"0"
        with client.transaction() as txn:
            txn.delete("old")
            txn.put("new", b"1")
        assert reader.get("old") == b"1"
    with client.transaction() as reader:
        assert reader.get("new") == b"1"
        assert reader.get("old") is None


def test_a_value_expires(world: World) -> None:
    client = world.client
    client.put("lease", b"1", ttl=0.3)
    with client.transaction() as txn:
        assert txn.get("other") is None
        world.wait(0.3, lambda: client.get("lease") is None)
        assert txn.get("lease") == b"1", "the transaction began before the end"
        assert list(txn.scan("lease")) == ["lease"]
    assert list(client.scan("lease")) == []
    at = datetime.now(timezone.utc) + timedelta(days=1)
    with client.transaction() as txn:
        txn.put("past", b"1", expires_at=at - timedelta(days=2))
        txn.put_many({"today": b"1"}, expires_at=at)
    assert client.get_many(["past", "today"]) == {"past": None, "today": b"1"}


@pytest.mark.parametrize(
    ("options", "why"),
    [
        ({"ttl": 0}, "ttl is 0 s"),
        ({"ttl": -1}, "ttl is -1 s"),
        ({"ttl": float("nan")}, "ttl is nan s"),
        ({"ttl": 1e12}, "at most 100 years"),
        ({"expires_at": datetime(2030, 1, 1)}, "expires_at has no time zone"),
        ({"expires_at": datetime(9999, 1, 1, tzinfo=timezone.utc)}, "1970 and 2262"),
        ({"ttl": 1, "expires_at": datetime(2030, 1, 1, tzinfo=timezone.utc)}, "not both"),
    ],
)
def test_lifetimes_that_make_no_sense_are_refused(options: dict[str, Any], why: str) -> None:
    fake = FakeAft()
    client = fake.client()
    for put in (client.put, client.put_if_absent):
        with pytest.raises(aft.InvalidRequest, match=why):
            put("a", b"1", **options)
    with pytest.raises(TypeError, match="ttl must be a number of seconds"):
        client.put("a", b"1", ttl="1")  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="expires_at must be a datetime"):
        client.put("a", b"1", expires_at=1)  # type: ignore[arg-type]
    assert fake.values == {}


def test_keys_are_listed_in_order(world: World) -> None:
    client = world.client
    writes = {f"user/{name}": name.encode() for name in ("ada", "bob", "cyd", "dan", "ünal")}
    client.put_many({**writes, "order/1": b"", "users": b""})
    assert list(client.scan("user/")) == list(writes)
    assert list(client.scan("user/", values=True)) == list(writes.items())
    assert list(client.scan("user/", start_after="user/bob", limit=2)) == ["user/cyd", "user/dan"]
    assert list(client.scan("none/")) == []
    assert list(client.scan()) == ["order/1", *writes, "users"]
    client.delete("user/ada")
    assert next(client.scan("user/")) == "user/bob"


def test_a_scan_shows_the_transactions_own_writes_and_deletes(world: World) -> None:
    client = world.client
    client.put_many({"k/1": b"1", "k/2": b"1", "k/3": b"1"})
    with client.transaction() as txn:
        txn.delete("k/1")
        txn.put_many({"k/2": b"2", "k/0": b"2"})
        assert list(txn.scan("k/", values=True)) == [("k/0", b"2"), ("k/2", b"2"), ("k/3", b"1")]
        for key in txn.scan("k/"):
            txn.delete(key)
        assert list(txn.scan("k/")) == []
        assert len(list(client.scan("k/"))) == 3
    assert list(client.scan("k/")) == []


def test_a_scan_does_not_show_what_its_loop_has_deleted(world: World) -> None:
    world.client.put_many(dict.fromkeys("abcd", b"1"))
    seen = []
    with world.client.transaction() as txn:
        for key in txn.scan():
            seen.append(key)
            if key == "a":
                txn.delete_many(["a", "b", "d"])
                txn.put("d", b"1")
    assert seen == ["a", "c", "d"]


def test_a_scan_shows_all_of_a_transaction_or_nothing(world: World) -> None:
    client = world.client
    keys = [f"k/{number:04}" for number in range(PAGE_KEYS + 10)]
    client.put_many(dict.fromkeys(keys, b"old"))
    with client.transaction() as txn:
        scan = txn.scan("k/", values=True)
        seen = [next(scan)]
        client.put_many({keys[0]: b"new", keys[-1]: b"new", "k/0000x": b"new", "k/z": b"new"})
        seen += scan
    assert seen == [(key, b"old") for key in keys]


def test_tasks_list_keys(world: World) -> None:
    async def work(client: aft.aio.AsyncClient) -> list[str]:
        async with client.transaction() as txn:
            await txn.put_many({"a/1": b"1", "a/2": b"2"}, ttl=60)
            await txn.delete("a/1")
            assert [pair async for pair in txn.scan("a/", values=True)] == [("a/2", b"2")]
        await client.put("a/3", b"3")
        await client.delete("a/2")
        return [key async for key in client.scan("a/")]

    assert world.awaited(work) == ["a/3"]


@pytest.mark.parametrize(
    ("options", "why"),
    [
        ({"limit": 0}, "limit is 0"),
        ({"limit": 10**9}, "limit is 1000000000"),
        ({"start_after": ""}, "start_after must be a key"),
        ({"start_after": "b/1"}, "start_after is 'b/1'"),
        ({"prefix": "\ud800"}, "prefix cannot be written"),
        ({"prefix": "_aft.results/"}, "prefix is '_aft.results/'"),
    ],
)
def test_scans_that_make_no_sense_are_refused_at_once(options: dict[str, Any], why: str) -> None:
    client = FakeAft().client()
    with client.transaction() as txn:
        for scan in (client.scan, txn.scan):
            with pytest.raises(aft.InvalidRequest, match=why):
                scan(**{"prefix": "a/", **options})
            with pytest.raises(TypeError, match="limit must be an int"):
                scan("a/", limit=1.5)  # type: ignore[call-overload]


def test_reserved_keys_are_not_shown_and_cannot_be_used() -> None:
    fake = FakeAft({"A": b"1", "z": b"1"})
    client = fake.client()
    for number in range(PAGE_KEYS + 1):
        client.run(lambda txn: "value", id=f"event-{number}")
    assert fake.values == {"A": b"1", "z": b"1"}
    assert list(client.scan()) == ["A", "z"]
    assert fake.requests["scan"] == 2, "the scan leaves out the rest of the reserved keys"
    with pytest.raises(aft.InvalidRequest, match="is reserved"):
        client.get("_aft.results/event-1")


def test_a_failed_scan_raises() -> None:
    fake = FakeAft({"a": b"1"})
    client = fake.client()
    fake.fail_next("scan", Fault.STORE_DOWN)
    with pytest.raises(aft.StoreUnavailable):
        list(client.scan())
    with pytest.raises(aft.Unsupported, match="cannot list the keys"):
        list(FakeAft(scans=False).client().scan())
