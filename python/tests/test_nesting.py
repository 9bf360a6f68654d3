"""A call inside a running transaction joins that transaction, unless the caller chooses otherwise."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
from concurrent.futures import ThreadPoolExecutor

import pytest

import aft
import aft.aio
from aft.testing import FakeAft, Fault
from tests.test_fork import child_ends_quietly
from tests.world import World


def write(txn: aft.Transaction, key: str = "inner") -> str:
    txn.put(key, b"1")
    return txn.attempt


async def write_soon(txn: aft.aio.AsyncTransaction, key: str = "inner") -> str:
    await txn.put(key, b"1")
    return txn.attempt


def test_an_inner_call_commits_with_the_outer_one(world: World) -> None:
    client = world.client
    inner = aft.transactional(client=world.client_with())(write)

    def outer(txn: aft.Transaction) -> None:
        assert inner("decorated") == txn.attempt
        result = client.run(write)
        assert (result.value, result.id, result.joined) == (txn.attempt, txn.id, True)
        assert txn.get("inner") == b"1"
        assert list(client.scan()) == []

    assert not client.run(outer).joined
    assert list(client.scan()) == ["decorated", "inner"]


def test_an_inner_call_aborts_with_the_outer_one(world: World) -> None:
    with pytest.raises(KeyError), world.client.transaction():
        world.client.run(write)
        raise KeyError
    assert world.client.get("inner") is None
    assert not world.client.run(write).joined


def test_only_the_outer_call_retries() -> None:
    fake = FakeAft()
    client = fake.client()
    fake.fail_next("put", Fault.STORE_DOWN)

    def outer(txn: aft.Transaction) -> None:
        client.run(write)

    assert client.run(outer).attempts == 2
    assert fake.requests["start"] == 2


def test_the_caller_can_refuse_or_separate(world: World) -> None:
    strict = world.client_with(nested="refuse")
    with pytest.raises(KeyError), world.client.transaction():
        for call in (
            lambda: strict.run(write),
            lambda: strict.run(write, id="event"),
            lambda: world.client.run(write, nested="refuse"),
            aft.transactional(client=world.client, nested="refuse")(write),
        ):
            with pytest.raises(aft.InvalidRequest, match="runs already"):
                call()
        strict.run(lambda txn: write(txn, "separate"), nested="separate")
        world.client.run(lambda txn: write(txn, "with id"), id="event")
        strict.increment("count")
        raise KeyError
    assert list(world.client.scan()) == ["count", "separate", "with id"]
    with pytest.raises(aft.InvalidRequest, match="nested is 'yes'"):
        world.client_with(nested="yes")


def test_half_of_an_inner_call_never_commits(world: World) -> None:
    def fails(txn: aft.Transaction) -> None:
        txn.put("half", b"1")
        raise KeyError

    refusal = pytest.raises(aft.InvalidRequest, match="failed after a write")
    with refusal, world.client.transaction(), contextlib.suppress(KeyError):
        world.client.run(fails)
    assert world.client.get("half") is None


def test_an_inner_failure_without_a_write_can_be_handled(world: World) -> None:
    with world.client.transaction() as txn:
        txn.put("outer", b"1")
        with pytest.raises(KeyError):
            world.client.run(lambda txn: txn["missing"])
    assert world.client.get("outer") == b"1"


@pytest.mark.parametrize("end", [aft.Transaction.commit, aft.Transaction.abort])
def test_an_inner_call_cannot_end_the_transaction_unnoticed(end: object) -> None:
    fake = FakeAft()
    client = fake.client()
    assert callable(end)
    with pytest.raises(aft.InvalidRequest, match="nested call"):
        client.run(lambda txn: (write(txn, "outer"), client.run(end)))
    assert (fake.values, fake.running) == ({}, [])


def test_the_isolation_of_an_inner_call_guards_the_commit(world: World) -> None:
    client = world.client
    with pytest.raises(aft.Conflict), client.transaction():
        client.run(lambda txn: txn.put("a", txn.get("a") or b"1"), isolation="update-atomic")
        client.put("a", b"2")


def test_other_threads_processes_and_sidecars_do_not_join() -> None:
    client, other = FakeAft().client(), FakeAft().client()
    with client.transaction(), ThreadPoolExecutor(1) as pool:
        assert not other.run(write).joined
        assert child_ends_quietly(lambda: client.run(write, nested="refuse"))
        assert not pool.submit(client.run, write).result().joined


def test_blocks_may_end_in_any_order_and_context() -> None:
    client = FakeAft().client()
    first, second = client.transaction(), client.transaction()
    first.__enter__()
    txn = second.__enter__()
    first.__exit__(None, None, None)
    assert client.run(write).id == txn.id
    contextvars.Context().run(second.__exit__, KeyError, KeyError(), None)
    assert not client.run(write).joined


def test_no_call_joins_a_block_that_can_never_end() -> None:
    client = FakeAft().client()
    client.transaction().__enter__()
    assert not client.run(write).joined


def test_tasks_and_their_threads_join(world: World) -> None:
    async def use(client: aft.aio.AsyncClient) -> None:
        inner = aft.transactional(client=client)(write_soon)
        async with client.transaction() as txn:
            blocking = asyncio.to_thread(lambda: world.client.run(write).value)
            assert set(await asyncio.gather(inner("a"), inner("b"), blocking)) == {txn.attempt}

    world.awaited(use)
    assert list(world.client.scan()) == ["a", "b", "inner"]


def test_a_task_that_outlives_the_transaction(world: World) -> None:
    async def use(client: aft.aio.AsyncClient) -> None:
        async with client.transaction():
            task = asyncio.ensure_future(client.run(write_soon))
        assert not (await task).joined

        with pytest.raises(KeyError):
            async with client.transaction():
                task = asyncio.ensure_future(client.run(lambda txn: write_soon(txn, "late")))
                raise KeyError
        with pytest.raises(aft.InvalidRequest, match="has failed since"):
            await task

    world.awaited(use)
    assert list(world.client.scan()) == ["inner"]


def test_no_commit_while_an_inner_call_runs(world: World) -> None:
    async def use(client: aft.aio.AsyncClient) -> None:
        has_written = asyncio.Event()

        async def slow(txn: aft.aio.AsyncTransaction) -> None:
            await txn.put("half", b"1")
            has_written.set()
            await asyncio.Future()

        with pytest.raises(aft.InvalidRequest, match="still runs"):
            async with client.transaction():
                task = asyncio.ensure_future(client.run(slow))
                await has_written.wait()
        task.cancel()

    world.awaited(use)
    assert world.client.get("half") is None
