"""A lock has one holder, and a holder that was replaced commits nothing."""

from __future__ import annotations

import asyncio
import math
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import aft
import aft.aio
from aft.testing import FakeAft, Fault
from tests.responder import until
from tests.world import World


def is_free(client: aft.Client) -> bool:
    try:
        with client.lock("job", wait=0):
            return True
    except aft.LockHeld:
        return False


def test_holders_take_turns_and_tokens_grow(world: World) -> None:
    client, seen = world.client, []

    def work(_: int) -> None:
        with client.lock("job") as lock:
            seen.append(lock.token)
            client.run(lambda txn: txn.put("n", b"%d" % (int(txn.get("n") or 0) + 1)), lock=lock)
            assert not lock.lost
            seen.append(lock.token)

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(work, range(6)))
    assert (client.get("n"), sorted(seen), len(set(seen))) == (b"6", seen, 6)


def test_a_wait_ends_and_a_released_lock_fences(world: World) -> None:
    client = world.client
    with client.lock("job") as lock:
        assert not is_free(client)
        with pytest.raises(aft.LockHeld), client.lock("job", wait=0.05):
            pytest.fail("two holders")
        client.run(lambda txn: 7, id="done", lock=lock)
    assert is_free(client)
    with pytest.raises(aft.LockLost):
        client.run(lambda txn: pytest.fail("ran"), lock=lock)
    assert client.run(lambda txn: pytest.fail("ran"), id="done", lock=lock).value == 7


def test_the_commit_checks_the_lock_of_a_nested_call(world: World) -> None:
    client = world.client
    with pytest.raises(aft.LockLost), client.transaction(), client.lock("job") as lock:
        assert client.run(lambda txn: txn.put("a", b"1"), lock=lock).joined
    assert client.get("a") is None


@pytest.mark.parametrize("world", ["call"], indirect=True)
def test_the_lease_is_renewed_while_the_event_loop_is_blocked(world: World) -> None:
    async def use(client: aft.aio.AsyncClient) -> bool:
        async with client.lock("job", ttl=2) as lock:
            time.sleep(2.5)  # noqa: ASYNC251
            await client.run(lambda txn: txn.put("a", b"1"), lock=lock)
            return is_free(world.client) or lock.lost

    assert not world.awaited(use)


def test_a_paused_holder_is_replaced() -> None:
    fake = FakeAft()
    client = fake.client()
    with client.lock("job") as old:
        fake.advance(3600)
        assert not old.lost
        assert not is_free(client)
        new = client.lock("job", wait=0)

        def write_late(txn: aft.Transaction) -> None:
            txn.put("a", b"old")
            fake.stall(31)
            new.__enter__()

        with pytest.raises(aft.LockLost):
            client.run(write_late, lock=old)
        assert (old.lost, new.lost, new.token > old.token, fake.values) == (True, False, True, {})
    assert not is_free(client), "a holder releases only its own lock"


def test_a_lost_reply_takes_the_lock_once() -> None:
    fake = FakeAft()
    fake.fail_next("put", Fault.LOSE_ANSWER)
    fake.fail_next("put", Fault.STORE_DOWN, times=3)
    with fake.client().lock("job", wait=20) as lock:
        assert not lock.lost
    assert is_free(fake.client())


def test_a_release_outlasts_an_outage_of_the_store() -> None:
    fake = FakeAft()
    with fake.client().lock("job", ttl=3600):
        fake.fail_next("put", Fault.STORE_DOWN, times=3)
    assert (is_free(fake.client()), fake._now_s < 1) == (True, True)


def test_a_cancelled_waiter_leaves_nothing(world: World) -> None:
    async def use(client: aft.aio.AsyncClient) -> None:
        async with client.lock("job"):
            waiter = asyncio.ensure_future(client.lock("job").__aenter__())
            await asyncio.wait([waiter], timeout=0.1)
            waiter.cancel()
            await asyncio.wait([waiter])
        async with client.lock("job", wait=20):
            assert waiter.cancelled()

    world.awaited(use)


def test_closing_the_client_ends_a_wait_and_still_releases(world: World) -> None:
    closing = world.client_with()
    with ThreadPoolExecutor(1) as pool, closing.lock("job"):
        waiter = pool.submit(closing.lock("job").__enter__)
        until(lambda: bool(closing._driver.waits._interrupts) or closing._driver.transport.is_in_memory)
        closing.close()
        with pytest.raises(aft.InvalidRequest, match="closed"):
            waiter.result()
    with world.client.lock("job", wait=20) as lock:
        assert not lock.lost


def test_wrong_uses_are_refused(world: World) -> None:
    client = world.client
    for options in ({"ttl": 0}, {"ttl": math.inf}, {"ttl": "1"}, {"wait": -1}, {"wait": math.nan}):
        with pytest.raises(aft.InvalidRequest, match=next(iter(options))):
            client.lock("job", **options)
    with pytest.raises(aft.InvalidRequest), client.lock("n" * 513):
        pytest.fail("taken")
    with pytest.raises(aft.InvalidRequest, match="was not taken"):
        client.run(lambda txn: None, lock=client.lock("job"))
    with pytest.raises(aft.WrongType, match="lock must be"):
        client.run(lambda txn: None, lock="job")
    with client.lock("job") as lock, pytest.raises(aft.InvalidRequest, match="in use"), lock:
        pytest.fail("entered twice")
    with pytest.raises(aft.Unsupported), FakeAft(isolation="read-atomic").client().lock("job"):
        pytest.fail("taken")
