"""An error of a DAG stands only if its reasons stand, wherever in the DAG it is raised."""

from __future__ import annotations

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest

import aft
from aft import dag
from aft._flows.base import dag_tries
from aft.testing import FakeAft, Fault
from tests.test_confirmation import SoldOut, selling


@contextlib.contextmanager
def elsewhere():
    """Let steps run as in another process, which knows nothing of `run_dag`."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(dag_tries, "of_dags", {})
        yield


@pytest.mark.parametrize("place", ["first", "later", "later elsewhere"])
def test_the_level_of_run_dag_confirms_the_error_of_a_step(world, place):
    client, (sell, runs) = world.client, selling(world.client_with())

    def steps(given):
        with client.step(id=given, name="first") as txn:
            found = sell(txn) if place == "first" else None
        where = elsewhere() if place == "later elsewhere" else contextlib.nullcontext()
        with where, client.step(txn.token, name="next") as txn:
            found = found or sell(txn)
        return aft.Uncommitted(found, txn.token)

    assert (client.run_dag(steps, isolation="serializable").value, runs) == (5, [0, 5])


@pytest.mark.parametrize("named_by", ["run_dag", "step"])
def test_an_error_between_steps_is_confirmed(world, named_by):
    client, restock, level = world.client, world.client_with(), {named_by: "serializable"}

    def read(given):
        with client.step(id=given, name="first", isolation=level.get("step")) as txn:
            pass
        with client.step(txn.token, name="next") as txn:
            stock = txn.get("stock")
        return aft.Uncommitted(stock, txn.token)

    def steps(given):
        with ThreadPoolExecutor(1) as pool:
            done = pool.submit(read, given).result()
        if done.value is None:
            restock.put("stock", b"5")
            raise SoldOut
        return done

    result = client.run_dag(steps, isolation=level.get("run_dag"))
    assert (result.value, result.attempts) == (b"5", 2)


def test_an_error_between_asyncio_steps_is_the_cause_of_the_last_conflict(world):
    async def use(client):
        async def steps(given):
            async with client.step(id=given, name="first") as txn:
                await txn.get("stock")
            await client.put("stock", b"5")
            raise SoldOut

        await client.run_dag(steps, isolation="update-atomic", retries=0)

    with pytest.raises(aft.Conflict) as raised:
        world.awaited(use)
    assert isinstance(raised.value.__cause__, SoldOut)


@pytest.mark.parametrize("raiser", ["plan", "body", "body of steps elsewhere"])
def test_a_dag_that_fails_beside_its_duplicate_gets_the_replay(raiser):
    fake = FakeAft(nodes=2)
    client = fake.client()

    def too_late():
        fake.client(1).run(lambda txn: "sold", id="event")
        raise SoldOut

    def steps(given):
        with (
            contextlib.nullcontext() if raiser == "body" else elsewhere(),
            client.step(id=given, name="first"),
        ):
            pass
        too_late()

    if raiser == "plan":
        result = dag.run(too_late, client=client, id="event")
    else:
        result = client.run_dag(steps, id="event")
    assert (result.replayed, result.value) == (True, "sold")


@pytest.mark.parametrize("isolation", ["read-atomic", "serializable"])
def test_an_error_with_current_reasons_stands_at_once(world, isolation):
    client = world.client

    def in_step(token):
        with client.step(token, name="next"):
            raise SoldOut

    def in_step_elsewhere(token):
        with elsewhere():
            in_step(token)

    def between_steps(token):
        raise SoldOut

    for fail in (in_step, in_step_elsewhere, between_steps):

        def steps(given, fail=fail):
            with client.step(id=given, name="first") as txn:
                txn.get("stock")
            fail(txn.token)

        with pytest.raises(SoldOut):
            client.run_dag(steps, id="event", isolation=isolation, retries=0)
    assert not client.run(lambda txn: None, id="event").replayed


@pytest.mark.parametrize("writes", [{}, {"order": b"1"}])
@pytest.mark.parametrize("where", [contextlib.nullcontext, elsewhere])
def test_the_own_commit_of_a_dag_hides_no_later_error(world, where, writes):
    client = world.client

    def steps(given):
        with client.step(id=given, isolation="serializable", name="first") as txn:
            txn.put_many(writes)
        with where(), client.step(txn.token, name="last") as last:
            last.commit()
        raise SoldOut

    with pytest.raises(SoldOut):
        client.run_dag(steps, id="event", retries=0)


def test_a_store_that_cannot_tell_gives_a_retryable_error():
    fake = FakeAft()
    client = fake.client()

    def steps(given):
        with client.step(id=given, name="first"):
            fake.fail_next("abort", Fault.STORE_DOWN)
        raise SoldOut

    with pytest.raises(aft.StoreUnavailable) as raised:
        client.run_dag(steps, id="event", retries=0)
    assert isinstance(raised.value.__cause__, SoldOut)


def test_an_error_stands_beside_a_duplicate_that_has_not_committed(world):
    client = world.client

    def steps(given):
        with client.step(id=given, name="first") as txn:
            txn.get("stock")
        with elsewhere(), client.step(id=given, name="first"):
            pass
        raise SoldOut

    with pytest.raises(SoldOut):
        client.run_dag(steps, id="event", isolation="serializable", retries=0)
