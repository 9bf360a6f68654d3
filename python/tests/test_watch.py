"""A watch shows whole transactions, and arrives at the last state."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import aft
import aft.aio
from aft._wire import v1_pb2 as v1
from aft.testing import FakeAft, Fault, _node
from tests.responder import until
from tests.world import World


def test_each_state_has_all_keys(world: World) -> None:
    client = world.client_with(codec=aft.JSON)
    with contextlib.closing(client.watch(["a", "b"])) as states:
        assert next(states) == {"a": None, "b": None}
        client.put_many({"a": 1, "b": 2})
        assert next(states) == {"a": 1, "b": 2}
        client.put("other", 0)
        client.delete("a")
        assert next(states) == {"a": None, "b": 2}


def test_a_prefix_shows_changes_deletions_and_expiries(world: World) -> None:
    client = world.client
    with contextlib.closing(client.watch(prefix="k/")) as changes:
        assert next(changes) == {}
        client.put_many({"k/1": b"", "k/2": b"2", "other": b""})
        assert next(changes) == {"k/1": b"", "k/2": b"2"}
        client.delete("k/1")
        assert next(changes) == {"k/1": None}
        client.put("k/2", b"brief", ttl=0.2)
        world.wait(0.3, lambda: client.get("k/2") is None)
        assert {"k/2": None} in itertools.islice(changes, 2)


def test_large_values_arrive_on_own_and_shared_connections(world: World) -> None:
    values = {"k/1": b"1" * 200_000, "k/2": b"2"}
    world.client.put_many(values)
    with contextlib.ExitStack() as stack:
        for chosen in [{"prefix": "k/"}, {"keys": list(values)}] * 5:
            assert next(stack.enter_context(contextlib.closing(world.client.watch(**chosen)))) == values


def test_a_watch_outlasts_an_outage_and_misses_no_deletion(caplog: pytest.LogCaptureFixture) -> None:
    fake = FakeAft({"k/1": b"1", "k/2": b"2"})
    changes = fake.client().watch(prefix="k/")
    next(changes)
    fake.client().delete("k/1")
    for fault in (Fault.RESTARTING, Fault.STORE_DOWN, Fault.LOSE_ANSWER):
        fake.fail_next("scan", fault, times=300)
    assert next(changes) == {"k/1": None}
    assert caplog.text.count("waits for the sidecar") == 1


def test_a_reset_drops_the_parts_of_a_state(monkeypatch: pytest.MonkeyPatch) -> None:
    def part(key: str, **flags: bool) -> v1.StepResult:
        return v1.StepResult(entries=[v1.Entry(key=key, value=b"", timestamp_ns=1)], **flags)

    parts = iter([part("stale", resets=True), part("a", resets=True), part("b", is_complete=True)])
    monkeypatch.setattr(_node, "state_of", lambda *_: next(parts))
    assert next(FakeAft().client().watch(prefix="")) == {"a": b"", "b": b""}


def test_closing_the_client_ends_the_loop(world: World) -> None:
    client = world.client_with()
    states = client.watch(["a"])
    next(states)
    with ThreadPoolExecutor(1) as pool:
        rest = pool.submit(list, states)
        client.close()
        assert rest.result() == []


def test_a_task_wakes_and_can_be_cancelled(world: World) -> None:
    async def use(client: aft.aio.AsyncClient) -> bool:
        states = client.watch(["a"])
        await anext(states)
        woken = asyncio.ensure_future(anext(states))
        await client.put("a", b"1")
        assert await woken == {"a": b"1"}
        waiting = asyncio.ensure_future(anext(states))
        await asyncio.wait([waiting], timeout=0.05)
        waiting.cancel()
        await asyncio.wait([waiting])
        return waiting.cancelled()

    assert world.awaited(use)


@pytest.mark.parametrize("world", ["call"], indirect=True)
def test_many_watches_and_waiters_need_few_connections(world: World) -> None:
    def descriptors() -> int:
        return len(os.listdir("/proc/self/fd"))

    async def take_turn(client: aft.aio.AsyncClient) -> None:
        async with client.lock("job") as lock:
            await client.run(lambda txn: txn.increment("a"), lock=lock)

    async def use(client: aft.aio.AsyncClient) -> None:
        await client.info()
        before = descriptors()
        watches = [client.watch(["a"]) for _ in range(200)]
        await asyncio.gather(*map(anext, watches))
        woken = asyncio.gather(*map(anext, watches))
        await client.put("a", b"0")
        assert await woken == [{"a": b"0"}] * 200
        assert descriptors() - before < 20
        await asyncio.gather(*(take_turn(client) for _ in range(5)))
        assert await anext(watches[-1]) == {"a": b"5"}
        await asyncio.gather(*map(anext, watches[:-1]))
        ended = asyncio.gather(*(anext(watch, None) for watch in watches))
        await asyncio.wait([ended], timeout=0.05)
        await client.aclose()
        assert await ended == [None] * 200

    world.awaited(use)
    until(lambda: "aft-replies" not in [thread.name for thread in threading.enumerate()])


def test_wrong_watches_are_refused(client: aft.Client) -> None:
    for wrong in ({}, {"keys": []}, {"keys": "a"}, {"keys": ["a"], "prefix": ""}, {"prefix": 7}):
        with pytest.raises(aft.InvalidRequest):
            client.watch(**wrong)
