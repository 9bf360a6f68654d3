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


@pytest.mark.parametrize("calls", [True])
def test_threads_lose_no_increment_on_an_older_sidecar(responder, client):
    with client.transaction() as txn, ThreadPoolExecutor(8) as pool:
        list(pool.map(txn.increment, ["n"] * 30))
    assert client.get("n") == b"30"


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
