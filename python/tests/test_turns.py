"""Calls that read and then write, and nested runs, take turns in a transaction that they share."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import aft
from aft._flows.attempts import operations, turns
from aft.testing import FakeAft


@pytest.fixture(autouse=True)
def patience(monkeypatch):
    """A busy machine must not end a turn. Gives the function that sets the length of a turn."""

    def set_to(seconds):
        monkeypatch.setattr(turns, "TURN_S", seconds)

    monkeypatch.setattr(turns, "WAIT_MAX_S", 60.0)
    set_to(60.0)
    return set_to


@pytest.fixture
def slow_deletes(monkeypatch):
    """Let other threads run between a read and its delete."""
    delete = operations.delete

    def slowly(attempt, keys):
        time.sleep(0.005)
        return delete(attempt, keys)

    monkeypatch.setattr(operations, "delete", slowly)


def together(call, count=4):
    """Call a function in threads that share the caller's transaction."""
    gate = threading.Barrier(count)

    def start(number):
        gate.wait(60)
        return call(number)

    with ThreadPoolExecutor(count) as pool:
        calls = [pool.submit(contextvars.copy_context().run, start, n) for n in range(count)]
    return [one.result() for one in calls]


@pytest.mark.usefixtures("slow_deletes")
@pytest.mark.parametrize("turn_s", [60.0, 0.0])
def test_threads_share_a_map(world, patience, turn_s):
    patience(turn_s)
    jobs = world.client.map("jobs/")
    jobs.update(dict.fromkeys("abcde", b"1"))
    with world.client.transaction():
        assert together(lambda _: jobs.pop("e", None)).count(b"1") == 1
        assert sorted(together(lambda _: jobs.popitem()[0])) == list("abcd")
        (owner,) = set(together(lambda number: jobs.setdefault("owner", b"%d" % number)))
    assert dict(jobs) == {"owner": owner}


@pytest.mark.usefixtures("slow_deletes")
def test_only_one_thread_deletes_a_key(world):
    def deletes(_):
        with contextlib.suppress(KeyError):
            del txn["job"]
            return True
        return False

    world.client.put("job", b"1")
    with world.client.transaction() as txn:
        assert sum(together(deletes)) == 1


def test_del_needs_no_stronger_level():
    fake = FakeAft(isolation="read-atomic")
    client = fake.client()
    client.put("job", b"1")
    with client.transaction() as txn:
        del txn["job"]
    assert fake.values == {}


async def deposit(txn):
    balance = int(await txn.get("n") or 0)
    await asyncio.sleep(0)
    await txn.put("n", b"%d" % (balance + 1))


def test_nested_runs_of_tasks_take_turns_at_each_depth(world):
    async def use(client):
        async def three(txn):
            await asyncio.gather(*[client.run(deposit) for _ in range(3)])
            await deposit(txn)

        async with client.transaction():
            await asyncio.gather(*[client.run(three) for _ in range(3)])

    world.awaited(use)
    assert world.client.get("n") == b"12"


def test_nested_runs_of_threads_take_turns(world):
    def add(txn):
        balance = int(txn.get("n") or 0)
        time.sleep(0.002)
        txn.put("n", b"%d" % (balance + 1))

    with world.client.transaction():
        together(lambda _: world.client.run(add), 10)
    assert world.client.get("n") == b"10"


def test_a_nested_run_that_is_cancelled_in_the_queue_has_done_nothing(world):
    async def use(client):
        async with client.transaction():
            first, second, third = (asyncio.ensure_future(client.run(deposit)) for _ in range(3))
            await asyncio.sleep(0)
            first.add_done_callback(lambda _: third.cancel())
            await asyncio.gather(first, second, third, return_exceptions=True)
            return third.cancelled()

    assert world.awaited(use)
    assert world.client.get("n") == b"2"


def test_nested_runs_may_wait_for_each_other(world, patience):
    patience(0.01)
    gate = threading.Barrier(4)

    def meet(txn):
        gate.wait(60)
        txn.increment("n")

    with world.client.transaction():
        together(lambda _: world.client.run(meet))
    assert world.client.get("n") == b"4"


def test_nested_runs_that_overlap_commit_no_lost_update(world, patience):
    patience(0.0)

    async def use(client):
        async def both(txn):
            await asyncio.gather(client.run(deposit), client.run(deposit))

        with pytest.raises(aft.AftError, match="two nested calls"):
            async with client.transaction() as txn:
                await both(txn)
        assert await client.get("n") is None
        return await client.run(both)

    assert (world.awaited(use).attempts, world.client.get("n")) == (2, b"2")


def interleave(world, steps, isolation="serializable"):
    """Take steps in this order, each in the nested call of its name. Gives whether they committed."""

    async def use(client):
        taken = 0

        async def call(name):
            async def work(txn):
                nonlocal taken
                for number, (owner, step) in enumerate(steps):
                    while owner == name and taken < number:  # noqa: ASYNC110
                        await asyncio.sleep(0)
                    if owner == name:
                        await step(txn)
                        taken += 1

            await client.run(work)

        try:
            async with client.transaction(isolation=isolation):
                await asyncio.gather(*map(call, dict(steps)))
        except aft.TransactionAborted as error:
            return "two nested calls" not in str(error)
        return True

    return world.awaited(use)


def get(key):
    return lambda txn: txn.get(key)


def put(key):
    return lambda txn: txn.put(key, b"1")


def add(key):
    return lambda txn: txn.increment(key)


def scan(prefix):
    async def step(txn):
        return [key async for key in txn.scan(prefix)]

    return step


NOT_SERIALIZABLE = {
    "write skew": [("a", get("y")), ("b", get("x")), ("a", put("x")), ("b", put("y"))],
    "skew after an end": [("a", get("y")), ("b", get("x")), ("b", put("y")), ("a", put("x"))],
    "phantoms": [("a", scan("k/")), ("b", scan("k/")), ("a", put("k/a")), ("b", put("k/b"))],
    "half a call is read": [("a", put("x")), ("b", get("x")), ("b", get("y")), ("a", put("y"))],
    "half a call is listed": [("a", put("k/1")), ("b", scan("k/")), ("a", put("k/2"))],
    "mixed writes": [("a", put("x")), ("b", put("x")), ("b", put("y")), ("a", put("y"))],
    "lifetimes": [("a", lambda txn: txn.ttl("y")), ("b", put("y")), ("b", get("x")), ("a", add("x"))],
    "three calls": [
        *[("a", get("x")), ("b", get("y")), ("c", get("z"))],
        *[("a", put("y")), ("b", put("z")), ("c", put("x"))],
    ],
}


@pytest.mark.parametrize("isolation", ["read-atomic", "serializable"])
@pytest.mark.parametrize("name", NOT_SERIALIZABLE)
def test_nested_runs_that_no_order_explains_commit_nothing(world, patience, name, isolation):
    patience(0.0)
    assert not interleave(world, NOT_SERIALIZABLE[name], isolation)
    assert list(world.client.scan()) == []


@pytest.mark.parametrize(
    "steps",
    [
        [("a", get("x")), ("b", put("x")), ("a", put("y"))],
        [("a", get("x")), ("b", get("x")), ("a", put("y")), ("b", put("z"))],
        [("a", put("x")), ("b", get("x")), ("a", put("y")), ("b", get("y"))],
        [("a", scan("a/")), ("b", scan("b/")), ("a", put("a/1")), ("b", put("b/1"))],
    ],
)
def test_nested_runs_that_overlap_commit_if_an_order_explains_them(world, patience, steps):
    patience(0.0)
    assert interleave(world, steps)


def test_only_serializable_nested_runs_keep_their_increments_in_one_order(world, patience):
    patience(0.0)
    steps = [("a", add("x")), ("b", add("x")), ("b", add("y")), ("a", add("y"))]
    assert not interleave(world, steps)
    assert interleave(world, steps, "update-atomic")
    assert world.client.get_many(["x", "y"]) == {"x": b"2", "y": b"2"}


def test_a_run_whose_nested_runs_have_a_write_skew_runs_them_in_turn(world, patience):
    patience(0.0)

    async def use(client):
        async def leave(doctor):
            async def work(txn):
                both = await txn.get_many(["alice", "bob"])
                await asyncio.sleep(0.05)
                if b"off" not in both.values():
                    await txn.put(doctor, b"off")

            await client.run(work)

        async def both_leave(_):
            await asyncio.gather(leave("alice"), leave("bob"))

        await client.run(both_leave, isolation="serializable")

    world.awaited(use)
    assert world.client.get_many(["alice", "bob"]) == {"alice": b"off", "bob": None}
