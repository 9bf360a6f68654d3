"""Coroutines that a time-out cannot end: they wait for an executor, or block their event loop."""

from __future__ import annotations

import asyncio
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import aft
from aft._worker import coroutines, crew
from aft.testing import FakeAft
from tests.responder import until
from tests.test_worker import PATIENCE_S, emit, running, status
from tests.world import ON_ONE_WAY, World


@pytest.fixture
def may_end(monkeypatch):
    monkeypatch.setattr(crew, "CANCELLATION_S", 0.1)
    event = threading.Event()
    yield event
    event.set()


@pytest.mark.parametrize("executor", ["worker's", "default", "explicit", "not cancelled"])
@ON_ONE_WAY
def test_a_job_is_overdue_until_its_executor_call_ends(world: World, may_end, executor) -> None:
    client, seen, threads = world.client, [], set()
    worker, pool = aft.Worker(client, "shop"), ThreadPoolExecutor(2, "mine")

    def charge(message):
        seen.append(message.payload)
        threads.add(threading.current_thread().name[:4])
        may_end.wait(PATIENCE_S)

    @worker.on("pay", threads=4, timeout=0.5, tries=3, pause=0.01)
    async def pay(message):
        if executor == "explicit":
            await asyncio.get_running_loop().run_in_executor(pool, charge, message)
        elif executor == "not cancelled":
            await asyncio.wait([asyncio.get_running_loop().run_in_executor(pool, charge, message)])
        else:
            await asyncio.gather(asyncio.to_thread(charge, message))

    async def on_own_loop():
        if executor == "default":
            asyncio.get_running_loop().set_default_executor(pool)
        await worker.run_async()
        assert await asyncio.to_thread(int, "7") == 7

    if executor != "worker's":
        worker.run = lambda: asyncio.run(on_own_loop())
    client.run(lambda txn: [txn.emit("pay", payload, key="a") for payload in (b"hangs", b"next")])
    with pool, running(worker):
        until(lambda: seen and status(client).dead_letters)
        found = status(client).overdue, list(seen)
        may_end.set()
        until(lambda: b"next" in seen)
    assert found == (2, [b"hangs"] * 2)
    assert executor == "worker's" or threads == {"mine"}


def test_each_job_finds_a_thread_in_the_executor_of_the_worker() -> None:
    client, together = FakeAft().client(), threading.Barrier(33)
    worker = aft.Worker(client, "shop")
    worker.on("pay", threads=33, tries=1)(lambda message: asyncio.to_thread(together.wait, 20))
    emit(client, "pay", *[b"1"] * 33)
    worker.drain()
    assert (status(client).backlog, status(client).dead_letters) == (0, 0)


def test_a_job_waits_for_no_call_that_has_not_begun(may_end) -> None:
    client, seen = FakeAft().client(), []
    worker = aft.Worker(client, "shop")
    worker.on("pay", timeout=0.1, tries=1)(lambda message: asyncio.to_thread(seen.append, message))

    async def main():
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
        other = asyncio.get_running_loop().run_in_executor(None, may_end.wait, PATIENCE_S)
        await worker.drain_async()
        with ThreadPoolExecutor(1) as thread:
            await asyncio.wrap_future(thread.submit(until, lambda: not status(client).held))
        may_end.set()
        assert await other

    emit(client, "pay", b"1")
    asyncio.run(main())
    assert (seen, status(client).dead_letters) == ([], 1)


@pytest.mark.parametrize("stops_first", [False, True])
@ON_ONE_WAY
def test_no_expired_job_begins_on_a_blocked_loop(
    world: World, may_end, monkeypatch, stops_first
) -> None:
    monkeypatch.setattr(coroutines, "PAUSE_WAIT_S", 0.1)
    client, mails, is_blocked = world.client, [], threading.Event()
    worker = aft.Worker(client, "shop")

    @worker.on("pay", timeout=0.5, tries=1)
    async def pay(message):
        is_blocked.set()
        may_end.wait(PATIENCE_S)

    @worker.on("mail", threads=2, timeout=0.1, tries=1)
    async def mail(message):
        mails.append(message.id)

    emit(client, "pay", b"1")
    with running(worker) as run:
        assert is_blocked.wait(PATIENCE_S)
        emit(client, "mail", b"1")
        until(lambda: status(client, "mail").dead_letters)
        # The worker's time-out ends a moment after the sidecar's.
        slots = worker._crew._slots
        until(lambda: sum(bool(slot.job and slot.job.is_overdue) for slot in slots) == 2)
        if stops_first:
            worker.stop()
            run.result(PATIENCE_S)
        may_end.set()
        until(lambda: not any(group.held for group in client.groups()))
    assert mails == []


def test_a_background_task_keeps_no_job_overdue(may_end) -> None:
    client, tasks = FakeAft().client(), []
    worker = aft.Worker(client, "shop")

    async def poll():
        while not await asyncio.to_thread(may_end.wait, 0.05):
            pass

    @worker.on("pay", timeout=0.5, tries=1)
    async def pay(message):
        tasks.append(asyncio.create_task(poll()))
        await asyncio.Event().wait()

    emit(client, "pay", b"1", b"2")
    with running(worker):
        until(lambda: status(client).dead_letters == 2)
        may_end.set()
        until(lambda: all(task.done() for task in tasks))


def test_a_job_cleans_up_after_the_end_of_its_run(may_end) -> None:
    client = FakeAft().client()
    worker = aft.Worker(client, "shop")

    @worker.on("pay", timeout=0.5, tries=1)
    async def pay(message):
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.to_thread(may_end.wait)

    emit(client, "pay", b"1")
    worker.drain()
    may_end.set()
    until(lambda: status(client).dead_letters and not status(client).held)


@pytest.mark.parametrize("start", [asyncio.create_task, asyncio.Task])
def test_the_next_job_waits_for_the_clean_up_of_gathered_tasks(start) -> None:
    client, seen = FakeAft().client(), []
    worker = aft.Worker(client, "shop")

    async def charge():
        try:
            await asyncio.Event().wait()
        finally:
            if sys.version_info >= (3, 11):
                asyncio.current_task().uncancel()
            await asyncio.sleep(0.3)
            seen.append("cleaned")

    @worker.on("pay", timeout=0.5, tries=1)
    async def pay(message):
        seen.append(message.payload)
        if message.payload == b"hangs":
            await asyncio.gather(start(charge()), asyncio.Event().wait())

    emit(client, "pay", b"hangs", b"next")
    worker.drain()
    assert seen == [b"hangs", "cleaned", b"next"]


def test_a_job_that_has_returned_is_done_although_its_loop_blocks_next(may_end) -> None:
    client = FakeAft().client()
    worker = aft.Worker(client, "shop")

    @worker.on("pay")
    async def pay(message):
        asyncio.get_running_loop().call_soon(may_end.wait, 2 * PATIENCE_S)

    emit(client, "pay", b"1")
    with running(worker):
        until(lambda: client.groups("pay") and not status(client).backlog)
        may_end.set()


def test_a_coroutine_that_a_coroutine_returns_belongs_to_the_job() -> None:
    client, seen = FakeAft().client(), []
    worker = aft.Worker(client, "shop")

    @worker.on("pay")
    async def pay(message):
        return asyncio.to_thread(seen.append, message.payload)

    emit(client, "pay", b"1")
    worker.drain()
    assert seen == [b"1"]


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_subprocess_that_outlives_its_job_gets_a_warning(caplog, is_killed) -> None:
    client, children = FakeAft().client(), []
    worker = aft.Worker(client, "shop")

    @worker.on("pay", timeout=1, tries=1)
    async def pay(message):
        children.append(await asyncio.create_subprocess_exec("sleep", "600"))
        try:
            await children[0].wait()
        finally:
            if is_killed:
                children[0].kill()

    async def drain():
        await worker.drain_async()
        if not is_killed:
            children[0].kill()
        await children[0].wait()

    emit(client, "pay", b"30")
    asyncio.run(drain())
    assert (f"its subprocess {children[0].pid} still runs" in caplog.text) != is_killed
