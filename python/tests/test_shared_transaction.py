"""Tasks and threads that share a transaction act as if one came after the other."""

from __future__ import annotations

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import aft
from aft.testing import FakeAft


def plus_one(old):
    # Lets the other threads run between the read and the write.
    time.sleep(0.001)
    return b"%d" % (int(old or 0) + 1)


def test_tasks_lose_no_update(world):
    async def work(txn):
        changes = [
            change for _ in range(10) for change in (txn.update("n", plus_one), txn.increment("n"))
        ]
        claims = [txn.put_if_absent("leader", b"%d" % number) for number in range(5)]
        results = await asyncio.gather(*changes, *claims)
        return sorted(map(int, results[:20])), sum(results[20:])

    assert world.awaited(lambda client: client.run(work)).value == (list(range(1, 21)), 1)
    assert world.client.get("n") == b"20"


def test_threads_lose_no_update(world):
    with world.client.transaction() as txn, ThreadPoolExecutor(8) as pool:
        sums = [pool.submit(txn.update, "n", plus_one) for _ in range(10)]
        sums += [pool.submit(txn.increment, "n") for _ in range(10)]
    assert sorted(int(one.result()) for one in sums) == list(range(1, 21))
    assert world.client.get("n") == b"20"


def test_a_put_does_not_come_between_the_read_and_the_write_of_an_update(world):
    async def work(txn):
        await asyncio.gather(txn.update("n", plus_one), txn.put("n", b"100"))

    world.awaited(lambda client: client.run(work))
    assert world.client.get("n") in (b"100", b"101")


def test_the_function_of_an_update_may_use_the_transaction(world):
    with world.client.transaction() as txn:
        txn.update("n", lambda _: b"%d" % txn.increment("other", 7))
    assert world.client.get_many(["n", "other"]) == {"n": b"7", "other": b"7"}


def test_a_call_that_has_not_ended_keeps_the_transaction_from_committing():
    fake, has_read, may_end = FakeAft(), threading.Event(), threading.Event()

    def slow(old):
        has_read.set()
        assert may_end.wait(20)
        return b"1"

    with ThreadPoolExecutor(1) as pool:
        with (
            pytest.raises(aft.InvalidRequest, match="has not ended"),
            fake.client().transaction() as txn,
        ):
            txn.put("half", b"1")
            pool.submit(txn.update, "n", slow)
            assert has_read.wait(20)
        may_end.set()
    assert fake.values == {}


async def in_run(client, work):
    await client.run(work, id="order")


async def in_block(client, work):
    async with client.transaction(id="order") as txn:
        await work(txn)


@pytest.mark.parametrize("call", [in_run, in_block])
def test_nothing_commits_of_a_function_that_returns_before_its_tasks_begin(world, call):
    async def use(client):
        for forgotten in (
            lambda txn: txn.increment("n"),
            lambda txn: txn.put("n", b"1"),
            lambda txn: txn.get("n"),
        ):
            tasks = []

            async def work(txn, forgotten=forgotten, tasks=tasks):
                await txn.put("order", b"1")
                tasks.append(asyncio.gather(forgotten(txn), return_exceptions=True))

            with pytest.raises(aft.InvalidRequest, match="await each call"):
                await call(client, work)
            await tasks[0]
        assert await client.get_many(["order", "n"]) == {"order": None, "n": None}
        assert not (await client.run(lambda txn: txn.get("n"), id="order")).replayed

    world.awaited(use)


@pytest.mark.parametrize("call", [in_run, in_block])
def test_a_task_that_is_cancelled_at_its_return_aborts(call):
    fake = FakeAft()

    async def work(txn):
        await txn.put("order", b"1")
        asyncio.current_task().cancel()

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(call(fake.async_client(), work))
    assert (fake.values, fake.running) == ({}, [])
