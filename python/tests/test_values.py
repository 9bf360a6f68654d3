"""Codecs, the operators of a transaction, and maps."""

from __future__ import annotations

import array
import io
import sys
import tracemalloc
from collections.abc import MutableMapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import aft
import aft.aio
from aft.testing import FakeAft
from tests.world import World


@pytest.mark.parametrize(
    ("codec", "value", "stored"),
    [
        (aft.TEXT, "Zürich", "Zürich".encode()),
        (aft.JSON, {"a": [1, None]}, b'{"a":[1,null]}'),
        (aft.MSGPACK, {1: b"x"}, b"\x81\x01\xc4\x01x"),
        (aft.PICKLE, (), b"\x80\x05)."),
        (aft.CLOUDBURST, (), b"\x0a\x04\x80\x04)."),
        (aft.CLOUDBURST, "text", b"\x0a\x04text\x10\x02"),
        (aft.CLOUDBURST, b"\x80 bytes.", b"\x0a\x08\x80 bytes."),
    ],
)
def test_all_reads_and_writes_use_the_codec(world: World, codec: Any, value: Any, stored: bytes) -> None:
    if codec is aft.MSGPACK:
        pytest.importorskip("msgpack")
    client = world.client_with(codec=codec)
    client.put("a", value)
    assert client.put_if_absent("b", value)
    assert client.update("c", lambda old: value, id="event") == value
    assert client.update("c", lambda old: None, id="event") == value
    with client.transaction() as txn:
        txn.put("d", value)
        txn["e"] = value
        txn.put("a", value, expected=value)
        assert txn.get("a") == txn["b"] == value
        assert txn.with_codec(aft.BYTES)["e"] == stored
        assert dict(txn.items()) == dict.fromkeys("abcde", value)
    assert client.get_many(["a", "missing"]) == {"a": value, "missing": None}
    assert dict(client.items()) == dict.fromkeys("abcde", value)
    assert dict(world.client.items()) == dict.fromkeys("abcde", stored)
    if codec is not aft.MSGPACK:
        assert [client.increment("count"), client.increment("count")] == [1, 2]


def test_an_expected_value_is_compared_as_a_value(world: World) -> None:
    client = world.client_with(codec=aft.JSON)
    client.put("a", {"x": 1, "y": 2})
    client.put("a", 1, expected={"y": 2, "x": 1})
    with pytest.raises(aft.UnexpectedValue) as caught:
        client.put("a", 3, expected=2)
    assert caught.value.key == "a"


def test_a_value_that_the_codec_refuses_names_its_key(world: World) -> None:
    client = world.client_with(codec=aft.JSON)
    world.client.put("broken", b"{")
    with pytest.raises(aft.InvalidRequest, match=r"aft\.JSON cannot decode the value of 'broken'"):
        client.get("broken")
    with pytest.raises(aft.InvalidRequest, match="cannot encode the value of 'b'"):
        client.put_many({"a": 1, "b": {1}})
    assert world.client.get("a") is None
    with pytest.raises(aft.WrongType, match="encode and decode"):
        world.client_with(codec="json")


def test_a_missing_package_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "msgpack", None)
    with pytest.raises(aft.Unsupported, match="pip install msgpack"):
        FakeAft().client(codec=aft.MSGPACK).put("a", 1)


def test_a_codec_of_the_user_may_work_on_views(world: World) -> None:
    class Doubles:
        def encode(self, value: Any) -> memoryview:
            return memoryview(value)

        def decode(self, data: bytes) -> Any:
            return memoryview(data).cast("d")

    client = world.client.with_codec(Doubles())
    client.put("a", array.array("d", [1.5, 2.5]))
    assert list(client.get("a") or ()) == [1.5, 2.5]


def test_arrays(world: World) -> None:
    numpy = pytest.importorskip("numpy")
    client = world.client_with(codec=aft.NUMPY)
    table = numpy.arange(12.0).reshape(3, 4)
    dates = numpy.array(["2020-02-02"], "datetime64[D]")
    for one in (table, table.T, table[::2, ::2], table[0, ::2], table[:0], numpy.array(7), dates):
        client.put("a", one)
        for read in (client.map("")["a"], numpy.load(io.BytesIO(world.client.get("a") or b""))):
            assert numpy.array_equal(read, one)
            assert read.dtype == one.dtype
    with pytest.raises(aft.InvalidRequest, match="Python objects"):
        client.put("a", numpy.array([None]))


def test_an_array_is_read_without_a_copy() -> None:
    numpy = pytest.importorskip("numpy")
    data = bytes(aft.NUMPY.encode(numpy.ones(1 << 20)))
    tracemalloc.start()
    read = aft.NUMPY.decode(data)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < len(data) / 4
    assert read.sum() == 1 << 20


def test_operators_tell_null_from_missing(world: World) -> None:
    with world.client_with(codec=aft.JSON).transaction() as txn:
        txn["a"] = None
        assert ("a" in txn, txn["a"], "b" in txn) == (True, None, False)
        del txn["a"]
        with pytest.raises(KeyError):
            txn["a"]
        with pytest.raises(KeyError):
            del txn["a"]


def test_a_map_behaves_as_a_dict(world: World) -> None:
    world.client.put("orders", b"not in the map")

    def use(mapping: MutableMapping[str, Any]) -> list[object]:
        seen: list[object] = [bool(mapping)]
        mapping["a"] = {"item": "lamp"}
        mapping.update({"b": None, "c": 3}, d=4)
        seen += [len(mapping), list(mapping), list(mapping.items()), list(mapping.values())]
        seen += ["b" in mapping, "x" in mapping, mapping.get("x", 0), mapping.get("b", 0), bool(mapping)]
        seen += [mapping.setdefault("c", 0), mapping.setdefault("e", 5)]
        seen += [mapping.pop("b"), mapping.pop("b", "gone")]
        del mapping["a"]
        for missing in (mapping.__getitem__, mapping.__delitem__, mapping.pop):
            with pytest.raises(KeyError):
                missing("a")
        seen += [dict(mapping), sorted(mapping.popitem() for _ in range(3))]
        with pytest.raises(KeyError):
            mapping.popitem()
        mapping["z"] = 1
        mapping.clear()
        return [*seen, dict(mapping)]

    assert use(world.client.map("order/", codec=aft.JSON)) == use({})
    with world.client.transaction():
        assert use(world.client.map("order/", codec=aft.JSON)) == use({})
    assert list(world.client.scan()) == ["orders"]


def test_a_map_is_a_part_of_the_running_transaction(world: World) -> None:
    names = world.client.map("name/", codec=aft.TEXT)
    names["old"] = "Ada"
    with pytest.raises(KeyError), world.client.transaction() as txn:
        names["new"] = names.pop("old")
        assert dict(txn.items()) == {"name/new": b"Ada"}
        raise KeyError
    assert dict(names) == {"old": "Ada"}


def test_each_item_is_popped_once(world: World) -> None:
    jobs = world.client.map("job/", codec=aft.JSON)
    jobs.update({str(number): number for number in range(20)})
    with ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(lambda _: jobs.popitem()[1], range(20))) == list(range(20))


def test_tasks_have_codecs_and_maps(world: World) -> None:
    async def use(client: aft.aio.AsyncClient) -> None:
        orders = client.map("order/", codec=aft.JSON)
        await orders.update({"1": [1], "2": [2]})
        async with client.with_codec(aft.JSON).transaction() as txn:
            await orders.put("3", [3])
            await orders.delete("1")
            assert await txn["order/3"] == await orders.get("3") == [3]
            assert await client.get("order/3") is None
            with pytest.raises(aft.WrongType, match=r"await txn\.put"):
                txn["a"] = 1  # type: ignore[index, assignment]
        assert [item async for item in orders.items()] == [("2", [2]), ("3", [3])]
        assert [key async for key in orders.keys()] == ["2", "3"]  # noqa: SIM118

    world.awaited(use)
