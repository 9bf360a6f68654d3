"""`aft.Worker`: handlers, their failures and time-outs, and the end of a run."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import queue
import signal
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor

import pytest

import aft
from aft.testing import FakeAft
from tests.responder import until
from tests.world import ON_ONE_WAY, World

PATIENCE_S = 60


def emit(client: aft.Client, topic: str, *payloads: bytes) -> list[str]:
    return client.run(lambda txn: [txn.emit(topic, payload) for payload in payloads]).value


def status(client: aft.Client, topic: str = "pay") -> aft.GroupStatus:
    return client.groups(topic)[0]


def takes_any(client: aft.Client, **options: int) -> bool:
    worker, taken = aft.Worker(client, "shop"), []
    worker.on("pay", **options)(taken.append)
    worker.drain()
    return bool(taken)


@contextlib.contextmanager
def running(worker: aft.Worker) -> Iterator[Future[None]]:
    with ThreadPoolExecutor(1) as thread:
        run = thread.submit(worker.run)
        try:
            yield run
        finally:
            worker.stop()
        run.result(PATIENCE_S)


def test_drain_serves_all_topics_and_what_their_jobs_emit(world: World) -> None:
    client, mails = world.client, []
    worker = aft.Worker(client, "shop")

    @worker.on("mail")
    async def mail(message):
        mails.append(message.payload)

    @worker.on("pay", threads=3)
    def pay(message):
        client.run(lambda txn: (txn.ack(message), txn.emit("mail", message.payload)))

    emit(client, "pay", b"1", b"2", b"3", b"4")
    client.run(lambda txn: txn.emit("pay", b"later", delay=3600))
    worker.drain()
    assert sorted(mails) == [b"1", b"2", b"3", b"4"]
    assert [(one.shared, one.backlog, one.delayed) for one in client.groups()] == [
        (True, 0, 0),
        (True, 0, 1),
    ]


@ON_ONE_WAY
def test_a_failure_goes_to_the_log_the_history_and_a_dead_letter(world: World, monkeypatch) -> None:
    client, seen, records = world.client, [], []
    # The records stay out of pytest's report, which a worker of pytest-xdist could not encode.
    monkeypatch.setattr(logging.getLogger("aft"), "filters", [records.append])
    worker = aft.Worker(client, "shop")

    @worker.on("pay", tries=2, pause=3600)
    def pay(message):
        seen.append(message.id)
        if len(seen) <= 2:
            raise ValueError(f"<b>card {message.deliveries}\udcff")

    (sent,) = emit(client, "pay", b"1")
    worker.drain()
    history = client.explain("pay", "shop", sent).history
    assert [past.error for past in history] == [f"ValueError: <b>card {n}\\udcff" for n in (1, 2)]
    assert all(past.host.endswith(f":{os.getpid()}") and past.began <= past.ended for past in history)
    assert [record.exc_info[0] for record in records] == [ValueError] * 2
    assert client.redrive("pay", "shop", [sent]) == 1
    worker.drain()
    assert (seen, client.explain("pay", "shop", sent)) == ([sent] * 3, None)


@pytest.mark.parametrize("is_coroutine", [False, True])
@ON_ONE_WAY
def test_drain_ends_beside_a_job_that_always_exits(world: World, is_coroutine: bool) -> None:
    worker, seen = aft.Worker(world.client, "shop"), []

    def pay(message):
        seen.append(message.deliveries)
        sys.exit(3)

    async def pay_async(message):
        pay(message)

    worker.on("pay", threads=2, pause=0.001, pause_max=0.001)(pay_async if is_coroutine else pay)
    emit(world.client, "pay", b"1")
    worker.drain()
    assert (seen, status(world.client).backlog) == (list(range(1, 11)), 1)


def test_a_message_costs_one_request() -> None:
    fake = FakeAft()
    worker = aft.Worker(fake.client(), "shop")
    worker.on("pay")(lambda message: 1 / int(message.payload) if message.deliveries == 1 else None)
    emit(fake.client(), "pay", *[b"0", b"1"] * 10)
    before = sum(fake.requests.values())
    worker.drain()
    # 30 deliveries, the declaration, and one empty reply in each of two rounds.
    assert sum(fake.requests.values()) - before == 33


@ON_ONE_WAY
def test_only_free_threads_take_messages_and_the_limit_holds_for_all_workers(world: World) -> None:
    begun, may_end = queue.SimpleQueue(), threading.Event()
    first, second = (aft.Worker(world.client_with(), "shop") for _ in range(2))
    for worker in (first, second):
        worker.on("pay", threads=2, limit=3)(lambda message: (begun.put(1), may_end.wait(PATIENCE_S)))
    emit(world.client, "pay", *[b"1"] * 6)
    with running(first):
        until(lambda: begun.qsize() == 2)
        assert status(world.client).held == 2
        with running(second):
            until(lambda: begun.qsize() == 3)
            assert not takes_any(world.client, limit=3)
            assert (status(world.client).held, status(world.client).limit) == (3, 3)
            may_end.set()
            until(lambda: status(world.client).backlog == 0)
    assert begun.qsize() == 6


@ON_ONE_WAY
def test_a_job_that_has_timed_out_keeps_its_place_and_holds_up_no_end(world: World) -> None:
    client, seen, may_end = world.client, [], threading.Event()
    worker = aft.Worker(client, "shop")

    @worker.on("pay", threads=2, limit=1, timeout=0.2, tries=1)
    def pay(message):
        seen.append(message.payload)
        if message.payload == b"hangs":
            may_end.wait(PATIENCE_S)

    emit(client, "pay", b"hangs", b"next")
    with running(worker):
        until(lambda: seen and status(client).dead_letters == 1)
    assert (takes_any(client, limit=1, tries=1), seen) == (False, [b"hangs"])
    may_end.set()
    until(lambda: worker.drain() or len(seen) == 2)


@ON_ONE_WAY
def test_a_coroutine_is_cancelled_at_its_time_out(world: World, caplog) -> None:
    worker, loops = aft.Worker(world.client, "shop"), []

    @worker.on("pay", timeout=1, tries=1)
    async def pay(message):
        loops.append(asyncio.get_running_loop())
        await asyncio.Event().wait()

    for _ in range(2):
        (sent,) = emit(world.client, "pay", b"1")
        worker.drain()
        assert "time" in world.client.explain("pay", "shop", sent).history[0].error
    assert (loops, status(world.client).dead_letters) == ([loops[0]] * 2, 2)


@pytest.mark.parametrize("end", ["SIGTERM", "SIGINT", "close"])
def test_the_end_lets_the_begun_job_finish(world: World, end: str) -> None:
    client = world.client_with()
    worker, earlier = aft.Worker(client, "shop"), signal.getsignal(signal.SIGTERM)

    @worker.on("pay")
    def pay(message):
        client.close() if end == "close" else os.kill(os.getpid(), getattr(signal, end))
        until(lambda: worker._crew._waits.is_closed)
        client.increment("paid")

    worker.on("mail", threads=2)(print)
    emit(client, "pay", b"1", b"2")
    worker.run()
    assert (world.client.get("paid"), signal.getsignal(signal.SIGTERM)) == (b"1", earlier)
    assert [(one.payload, one.deliveries) for one in world.client.consume("pay", "shop")] == [(b"2", 1)]


@ON_ONE_WAY
def test_an_asyncio_program_runs_the_coroutines_on_its_own_loop(world: World) -> None:
    async def use(client) -> None:
        worker, loops = aft.Worker(client, "shop"), asyncio.Queue()

        @worker.on("pay")
        async def pay(message):
            async with client.transaction() as txn:
                await txn.ack(message)
            loops.put_nowait(asyncio.get_running_loop())

        emit(world.client, "pay", b"1")
        await worker.drain_async()
        run = asyncio.create_task(worker.run_async())
        emit(world.client, "pay", b"2")
        assert {await loops.get(), await loops.get()} == {asyncio.get_running_loop()}
        run.cancel()
        with pytest.raises(asyncio.CancelledError):
            await run

    world.awaited(use)


def test_an_error_of_the_queue_ends_the_run(monkeypatch) -> None:
    fake = FakeAft()
    worker = aft.Worker(fake.client(), "shop")
    worker.on("pay", threads=2)(print)
    monkeypatch.setattr(fake._outbox, "_deliver", lambda *_: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        worker.run()


def test_a_stop_before_the_run_is_not_lost() -> None:
    worker = aft.Worker(FakeAft().client(), "shop")
    worker.on("pay")(print)
    worker.stop()
    assert worker.run() is None


def test_mistakes_are_refused_by_name() -> None:
    worker = aft.Worker(FakeAft().client(), "shop")
    with pytest.raises(aft.InvalidRequest, match="no handler"):
        worker.run()
    for name, value in {
        "threads": 0,
        "limit": 5000,
        "timeout": -1,
        "tries": 1.5,
        "dead_letter_topic": "x",
    }.items():
        with pytest.raises(aft.InvalidRequest, match=name):
            worker.on("pay", **{name: value})
    with pytest.raises(aft.WrongType, match="topic"):
        worker.on(print)
    with pytest.raises(aft.WrongType, match="generator"):
        worker.on("pay")(lambda message: (yield))
    worker.on("pay")(print)
    with pytest.raises(aft.InvalidRequest, match="already"):
        worker.on("pay")(print)


@ON_ONE_WAY
def test_a_letter_that_its_handler_has_acknowledged_is_not_redriven(world: World) -> None:
    client, redriven = world.client, []
    worker = aft.Worker(client, "shop")
    worker.on("pay", tries=1)(lambda message: 1 / len(redriven))

    @worker.on("pay.dead")
    def refund(message):
        client.run(lambda txn: txn.ack(message))
        redriven.append(client.redrive("pay", "shop"))

    emit(client, "pay", b"1")
    worker.drain()
    assert redriven == [0]


@ON_ONE_WAY
def test_an_exit_in_a_task_of_a_job_fails_only_that_job(world):
    worker, handled = aft.Worker(world.client, "shop"), []

    @worker.on("pay", tries=1, timeout=10)
    async def pay(message):
        if message.payload == b"exit":
            await asyncio.gather(asyncio.to_thread(sys.exit))
        handled.append(message.payload)

    emit(world.client, "pay", b"exit", b"1")
    worker.drain()
    assert (handled, status(world.client).dead_letters) == ([b"1"], 1)


@ON_ONE_WAY
@pytest.mark.parametrize("end", ["closed", "left"])
def test_a_worker_stops_when_its_loop_has_ended(world, caplog, end):
    worker, loop, handled = aft.Worker(world.client, "shop"), asyncio.new_event_loop(), asyncio.Event()

    @worker.on("pay", tries=2)
    async def pay(message):
        handled.set()
        await asyncio.Event().wait()

    emit(world.client, "pay", b"1", b"2")
    running = loop.create_task(worker.run_async())
    if end == "closed":
        loop.run_until_complete(handled.wait())
        loop.close()
    else:
        threading.Thread(target=loop.run_until_complete, args=[handled.wait()]).start()
    until(lambda: "event loop has ended" in caplog.text and not status(world.client).held)
    assert (status(world.client).backlog, status(world.client).dead_letters) == (2, 0)
    running.get_coro().close()
    loop.close()


@ON_ONE_WAY
def test_a_worker_gives_a_removed_group_its_options_back(world: World) -> None:
    client, deliveries = world.client, []
    worker = aft.Worker(client, "shop")
    worker.on("admin")(lambda message: (client.remove_group("pay", "shop"), emit(client, "pay", b"1")))

    @worker.on("pay", tries=2, limit=5)
    def pay(message):
        deliveries.append(message.deliveries)
        # Without its `tries`, the group would keep `drain` from ending.
        if len(deliveries) < 10:
            raise ValueError("no money")

    emit(client, "admin", b"")
    worker.drain()
    assert deliveries == [1, 2, 3]
    assert (status(client).shared, status(client).limit, status(client).dead_letters) == (True, 5, 1)


@ON_ONE_WAY
def test_a_worker_keeps_the_options_that_another_one_has_declared(world: World) -> None:
    client, deliveries = world.client, []
    worker = aft.Worker(client, "shop")

    @worker.on("pay", tries=2)
    def pay(message):
        if message.deliveries == 1:
            client.declare_group("pay", "shop", shared=True, deliveries_max=5, dead_letter_topic="dead")
        deliveries.append(message.deliveries)
        raise ValueError("no money")

    emit(client, "pay", b"1")
    worker.drain()
    assert deliveries == [1, 2, 3, 4, 5]
