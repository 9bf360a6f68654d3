"""An exception of a function stands only if its reasons stand, and so does a failed condition."""

from __future__ import annotations

import pytest

import aft
import aft.aio
from aft import dag
from aft.testing import FakeAft, Fault


class SoldOut(Exception):
    pass


def selling(restock):
    """Make a function that reads the stock. During its first run, `restock` adds five lamps."""
    runs = []

    def sell(txn):
        runs.append(stock := int(txn.get("stock") or 0))
        if len(runs) == 1:
            restock.put("stock", b"5")
        if not stock:
            raise SoldOut
        return stock

    return sell, runs


@pytest.mark.parametrize("isolation", ["update-atomic", "serializable"])
def test_an_error_that_rests_on_an_outdated_read_is_retried(world, isolation):
    sell, runs = selling(world.client_with())
    assert (world.client.run(sell, isolation=isolation).value, runs) == (5, [0, 5])


def test_an_error_stands_at_read_atomic(world):
    sell, runs = selling(world.client_with())
    with pytest.raises(SoldOut):
        world.client.run(sell, id="event", isolation="read-atomic")
    assert runs == [0]


def test_an_error_with_current_reasons_stands_and_leaves_the_id_open(world):
    sell, runs = selling(FakeAft().client())
    with pytest.raises(SoldOut):
        world.client.run(sell, id="event", isolation="serializable")
    assert runs == [0]
    assert not world.client.run(lambda txn: None, id="event").replayed


def test_the_last_conflict_has_the_error_as_its_cause(world):
    sell, _ = selling(world.client_with())
    with pytest.raises(aft.Conflict) as raised:
        world.client.run(sell, isolation="update-atomic", retries=0)
    assert isinstance(raised.value.__cause__, SoldOut)


def test_an_abort_by_the_function_is_confirmed_too(world):
    sell, runs = selling(world.client_with())

    def sell_or_abort(txn):
        try:
            return sell(txn)
        except SoldOut:
            return txn.abort()

    assert (world.client.run(sell_or_abort, isolation="update-atomic").value, runs) == (5, [0, 5])


def test_an_interrupt_is_not_confirmed(world):
    def interrupted(txn):
        txn.get("stock")
        world.client_with().put("stock", b"5")
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        world.client.run(interrupted, isolation="serializable")


def test_a_task_is_retried_too(world):
    async def use(client):
        async def sell(txn):
            if not (stock := await txn.get("stock")):
                await client.put("stock", b"5")
                raise SoldOut
            return stock

        return (await client.run(sell, isolation="update-atomic")).value

    assert world.awaited(use) == b"5"


@pytest.mark.parametrize("isolation", ["read-atomic", "serializable"])
def test_a_duplicate_that_fails_gets_the_replay(isolation):
    fake = FakeAft(nodes=2)

    def too_late(txn):
        fake.client(1).run(lambda txn: "sold", id="event")
        raise SoldOut

    result = fake.client().run(too_late, id="event", isolation=isolation)
    assert (result.replayed, result.value, fake.running) == (True, "sold", [])


def test_a_store_that_cannot_tell_gives_a_retryable_error():
    fake = FakeAft()
    sell, runs = selling(FakeAft().client())
    fake.fail_next("abort", Fault.STORE_DOWN)
    with pytest.raises(aft.StoreUnavailable) as raised:
        fake.client().run(sell, id="event")
    assert (type(raised.value.__cause__), runs, fake.running) == (SoldOut, [0], [])


def test_a_level_that_the_store_lacks_is_no_failed_confirmation():
    fake = FakeAft(isolation="read-atomic")
    with pytest.raises(aft.Unsupported):
        fake.client().run(lambda txn: txn.increment("n"), id="event")
    assert fake.running == []


@pytest.mark.parametrize("raiser", ["function", "plan", "step"])
def test_the_error_of_a_dag_is_confirmed(world, raiser):
    client, (sell, runs) = world.client, selling(world.client_with())

    @dag.function
    def stock(txn):
        try:
            return sell(txn)
        except SoldOut:
            if raiser == "function":
                raise

    def plan():
        if (found := dag.call(stock).result()) is None:
            raise SoldOut
        return found

    def steps(id):  # noqa: A002
        with client.step(id=id, isolation="update-atomic", name="first") as txn:
            found = sell(txn)
        return aft.Uncommitted(found, txn.token)

    if raiser == "step":
        assert client.run_dag(steps).value == 5
    else:
        assert dag.run(plan, client=client, isolation="update-atomic").value == 5
    assert runs == [0, 5]


def test_a_serializable_transaction_without_writes_is_checked(world):
    with pytest.raises(aft.Conflict), world.client.transaction(isolation="serializable") as txn:
        txn.get("stock")
        world.client_with().put("stock", b"5")


REFUSALS = {
    "expected": lambda txn: txn.put("lease", b"bo", expected=b"bo"),
    "absent": lambda txn: txn.put_if_absent("lease", b"bo"),
}


@pytest.mark.parametrize(("how", "newest"), [("expected", b"bo"), ("absent", None)])
def test_a_condition_does_not_fail_on_an_outdated_read(world, how, newest):
    world.client.put("lease", b"ada")
    with pytest.raises(aft.Conflict), world.client.transaction() as txn:
        txn.get("lease")
        world.client_with().update("lease", lambda _: newest)
        REFUSALS[how](txn)


def test_a_condition_that_fails_in_the_store_too_minds_no_other_key(world):
    world.client.put("lease", b"ada")
    with world.client.transaction() as txn:
        txn.get_many(["lease", "other"])
        world.client_with().put_many({"lease": b"cy", "other": b"1"})
        assert not txn.put_if_absent("lease", b"bo")
