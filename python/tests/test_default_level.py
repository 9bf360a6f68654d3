"""A transaction that names no level is serializable if it writes, and read-atomic if it only reads."""

from __future__ import annotations

import pickle
from collections.abc import Callable
from pathlib import Path

import pytest

import aft
from aft import dag
from aft._flows.attempts.write_buffer import WriteBuffer
from aft._flows.base.settings import Settings, settings_for
from aft._protocol.arguments import UNLIMITED
from aft._protocol.encoding import joined, parsed
from aft.testing import FakeAft
from tests.world import ON_ONE_WAY, World

Use = Callable[[aft.Transaction], object]

WRITES: dict[str, Use] = {
    "put": lambda txn: txn.put("bill", b"30"),
    "delete": lambda txn: txn.delete("bill"),
    "increment": lambda txn: txn.increment("bill"),
    "add": lambda txn: txn.add("bill"),
    "update": lambda txn: txn.update("bill", lambda _: b"30"),
    "put with a condition": lambda txn: txn.put("bill", b"30", expected=None),
    "emit": lambda txn: txn.emit("bills", b"30"),
}


def after_an_outdated_read(client: aft.Client, use: Use) -> None:
    with client.transaction() as txn:
        txn.get("price")
        client.increment("price")
        use(txn)


@ON_ONE_WAY
@pytest.mark.parametrize("write", WRITES)
def test_no_write_rests_on_an_outdated_read(world: World, write: str) -> None:
    with pytest.raises(aft.Conflict, match="price"):
        after_an_outdated_read(world.client, WRITES[write])


@ON_ONE_WAY
@pytest.mark.parametrize("isolation", ["read-atomic", "update-atomic"])
def test_a_named_level_replaces_the_default(world: World, isolation: aft.Isolation) -> None:
    after_an_outdated_read(world.client_with(isolation=isolation), WRITES["put"])
    assert world.client.get("bill") == b"30"


@ON_ONE_WAY
def test_a_stored_result_is_no_write(world: World) -> None:
    def quote(txn: aft.Transaction) -> str:
        txn.get("price")
        world.client.increment("price")
        return "free"

    assert world.client.run(quote, id="quote", retries=0).value == "free"


@ON_ONE_WAY
def test_a_polled_key_is_checked_at_the_value_that_was_found(world: World) -> None:
    with world.client.transaction() as txn:
        assert txn.get("price") is None
        world.client.put("price", b"30")
        txn.put("bill", txn["price"])
    assert world.client.get("bill") == b"30"


@ON_ONE_WAY
def test_a_polled_key_is_a_conflict_if_it_changes_again(world: World) -> None:
    with pytest.raises(aft.Conflict, match="price"), world.client.transaction() as txn:
        assert txn.get("price") is None
        world.client.put("price", b"30")
        txn.put("bill", txn["price"])
        world.client.put("price", b"40")


@ON_ONE_WAY
@pytest.mark.parametrize("use", ["write", "scan"])
def test_a_polled_key_is_a_conflict_if_its_absence_counts(world: World, use: str) -> None:
    with pytest.raises(aft.Conflict, match="price"), world.client.transaction() as txn:
        assert txn.get("price") is None
        if use == "scan":
            assert not list(txn.items("pri"))
        world.client.put("price", b"30")
        txn.get("price")
        txn.put("price" if use == "write" else "bill", b"40")


@ON_ONE_WAY
@pytest.mark.parametrize("isolation", ["read-atomic", "update-atomic"])
def test_a_weaker_nested_call_leaves_the_default(world: World, isolation: aft.Isolation) -> None:
    with pytest.raises(aft.Conflict, match="price"):
        after_an_outdated_read(
            world.client, lambda _: world.client.run(WRITES["put"], isolation=isolation)
        )


@ON_ONE_WAY
@pytest.mark.parametrize("isolation", [None, "read-atomic"])
def test_a_chain_has_the_level_of_its_first_step(world: World, isolation: aft.Isolation | None) -> None:
    client = world.client
    with client.step(id="order", name="quote", isolation=isolation) as txn:
        txn.get("price")
    client.increment("price")
    if isolation is None:
        with pytest.raises(aft.Conflict, match="price"):
            client.finish(txn.token, WRITES["put"])
    else:
        client.finish(txn.token, WRITES["put"])
    assert client.get("bill") == (isolation and b"30")


@ON_ONE_WAY
def test_an_update_is_guarded_in_a_chain_that_names_read_atomic(world: World) -> None:
    client = world.client
    with client.step(id="order", name="first", isolation="read-atomic") as first:
        pass
    with client.step(first.token, name="second") as second:
        second.update("stock", lambda _: b"mine")
    client.put("stock", b"other")
    with pytest.raises(aft.Conflict, match="stock"):
        client.finish(second.token, lambda txn: None)


def test_an_update_is_guarded_where_the_default_is_read_atomic() -> None:
    client = FakeAft(default_isolation="read-atomic").client()
    after_an_outdated_read(client, WRITES["put"])
    with pytest.raises(aft.Conflict, match="price"):
        after_an_outdated_read(client, lambda txn: txn.update("price", lambda _: b"0"))


def test_a_buffered_update_asks_for_its_guard_without_naming_a_level() -> None:
    writes = WriteBuffer()
    writes.needs_guards = True
    writes.add("stock", b"1", UNLIMITED, 0.0, 1)
    request = parsed(joined(writes.step(1)))
    put, check = request.steps
    assert put.put.changes[0].key == check.check.key == "stock"
    assert check.check.HasField("none_of")
    assert not request.HasField("isolation")


def test_a_store_without_levels_takes_a_transaction_that_names_none() -> None:
    fake = FakeAft(isolation="read-atomic")
    fake.client().run(lambda txn: txn.put("bill", txn.get("price") or b"30"))
    assert fake.values == {"bill": b"30"}


@dag.function
def take(txn: aft.Transaction) -> None:
    txn.put("stock", b"%d" % (int(txn.get("stock") or b"0") - 1))


@ON_ONE_WAY
def test_a_plan_repairs_parallel_updates_by_a_serial_rerun(world: World) -> None:
    dag.run(lambda: [dag.call(take), dag.call(take)], client=world.client)
    assert world.client.get("stock") == b"-2"


@ON_ONE_WAY
def test_an_addition_does_not_keep_a_plan_from_its_serial_rerun(world: World) -> None:
    count = dag.function(lambda txn: txn.add("orders"))
    dag.run(lambda: [dag.call(count), dag.call(take), dag.call(take)], client=world.client, retries=0)
    assert (world.client.get("orders"), world.client.get("stock")) == (b"1", b"-2")


@pytest.mark.parametrize("isolation", [None, "read-atomic", "serializable"])
def test_a_pickled_client_keeps_its_level(ipc_dir: Path, isolation: aft.Isolation | None) -> None:
    with aft.Client(ipc_dir, isolation=isolation) as client, pickle.loads(pickle.dumps(client)) as copy:
        assert repr(copy) == repr(client)


def test_read_atomic_in_the_pickle_of_an_earlier_release_is_no_name() -> None:
    loaded = object.__new__(Settings)
    loaded.__setstate__(vars(settings_for(5, None, "read-atomic")))
    assert loaded.isolation is None
