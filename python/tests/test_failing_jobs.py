"""Jobs that hang or fail: their places, their causes, and their dead letters."""

from __future__ import annotations

import contextlib
import threading
import types

import pytest

import aft
from aft._worker import job_lock
from aft._worker.job_lock import JobLock
from aft.testing import FakeAft
from tests.responder import until
from tests.test_worker import PATIENCE_S, emit, running, status, takes_any
from tests.world import ON_ONE_WAY, World


@pytest.fixture
def may_end(world: World):
    event = threading.Event()
    yield event
    event.set()


@pytest.mark.parametrize("is_draining", [False, True])
@ON_ONE_WAY
def test_a_hung_message_takes_two_places_and_its_key(world: World, may_end, is_draining) -> None:
    client, seen = world.client, []
    worker = aft.Worker(client, "shop")

    @worker.on("pay", threads=4, limit=3, timeout=0.3, tries=4, pause=3600 if is_draining else 0.01)
    def pay(message):
        seen.append(message.payload)
        if message.payload == b"hangs":
            may_end.wait(PATIENCE_S)

    def wait_for(condition):
        until(lambda: (is_draining and worker.drain()) or condition())

    client.run(lambda txn: [txn.emit("pay", payload, key="a") for payload in (b"hangs", b"next")])
    with contextlib.nullcontext() if is_draining else running(worker):
        wait_for(lambda: seen and status(client).dead_letters)
        assert (status(client).held, status(client).overdue, seen) == (2, 2, [b"hangs"] * 2)
        emit(client, "pay", b"other")
        wait_for(lambda: b"other" in seen)
        assert b"next" not in seen
        may_end.set()
        wait_for(lambda: b"next" in seen)


@pytest.mark.parametrize("taker", [None, "holds", "fails", "handles", "redrives", "purges"])
@ON_ONE_WAY
def test_a_slow_job_gives_its_blocked_tries_back_unless_the_letter_is_taken(
    world: World, may_end, taker
) -> None:
    client, seen = world.client, []
    worker = aft.Worker(client, "shop")
    for group in ("refunds", "archive"):
        client.declare_group("pay.dead", group, shared=True)

    @worker.on("pay", threads=3, timeout=0.3, tries=4, pause=3600)
    def pay(message):
        seen.append((message.deliveries, message.idempotency_key))
        may_end.wait(PATIENCE_S)
        raise ConnectionError("the bank has not answered")

    (sent,) = emit(client, "pay", b"30")
    until(lambda: worker.drain() or status(client).dead_letters)
    with contextlib.closing(client.consume("pay.dead", "refunds")) as letters:
        if taker in ("holds", "fails", "handles"):
            letter = next(letters)
            if taker != "holds":
                (client.fail if taker == "fails" else client.ack)(letter)
        elif taker == "redrives":
            client.redrive("pay", "shop")
        elif taker == "purges":
            client.purge("pay", "shop", dead_letters=True)
        may_end.set()
        until(lambda: status(client).overdue == 0)
        until(lambda: worker.drain() or status(client).backlog == 0)
    later = {None: [3, 4], "redrives": [1, 2, 3, 4]}.get(taker, [])
    assert seen == [(count, sent) for count in (1, 2, *later)]
    assert status(client).dead_letters == (taker != "purges")


@ON_ONE_WAY
def test_a_time_out_pauses_its_message(world: World, may_end) -> None:
    client, begun = world.client, threading.Event()
    worker = aft.Worker(client, "shop")
    worker.on("pay", timeout=0.3, pause=3600)(lambda message: (begun.set(), may_end.wait(PATIENCE_S)))
    (sent,) = emit(client, "pay", b"1")
    with running(worker):
        until(lambda: begun.is_set() and client.explain("pay", "shop", sent).history)
    assert not takes_any(client, pause=3600)


@pytest.mark.parametrize(("key", "limit"), [("a", None), (None, 1)])
@ON_ONE_WAY
def test_the_job_of_a_purged_message_keeps_its_key_and_its_place(world: World, key, limit) -> None:
    client = world.client
    client.declare_group("pay", "shop", shared=True, limit=limit)
    client.run(lambda txn: txn.emit("pay", b"1", key=key))
    with contextlib.closing(client.consume("pay", "shop")) as loop:
        next(loop)
        assert client.purge("pay", "shop") == 1
        client.run(lambda txn: txn.emit("pay", b"2", key=key))
        assert (takes_any(client, limit=limit), status(client).overdue) == (False, 1)
    until(lambda: takes_any(client, limit=limit))


@ON_ONE_WAY
def test_each_dead_letter_has_an_idempotency_key_that_a_redrive_keeps(world: World) -> None:
    client, seen = world.client, {"pay": [], "pay.dead": []}
    worker = aft.Worker(client, "shop")
    for topic in seen:
        worker.on(topic, tries=1)(lambda message: seen[message.topic].append(message) or 1 / 0)
    # This group keeps the first dead letter for its redrive.
    client.declare_group("pay.dead", "archive")
    sent = client.run(lambda txn: txn.emit("pay", b"1", key="k" * 128)).value
    worker.drain()
    for topic in ("pay.dead", "pay"):
        assert client.redrive(topic, "shop") == 1
        worker.drain()
    first, redriven, second = (letter.idempotency_key for letter in seen["pay.dead"])
    assert [message.idempotency_key for message in seen["pay"]] == [sent, sent]
    assert {letter.id for letter in seen["pay.dead"]} == {sent}
    assert (redriven, len({sent, first, second})) == (first, 3)


def count_in_block(client: aft.Client, key: str) -> None:
    with contextlib.suppress(aft.AlreadyCommitted), client.transaction(id=key) as txn:
        txn.increment("count")


@pytest.mark.parametrize(
    "count",
    [
        lambda client, key: client.run(lambda txn: txn.increment("count"), id=key),
        lambda client, key: client.run(lambda txn: txn.increment("count"), id=f"x-{key}", scope="stock"),
        lambda client, key: client.increment("count", id=key),
        count_in_block,
    ],
)
def test_a_replay_under_the_id_of_a_dead_letter_is_a_warning(count, caplog) -> None:
    client = FakeAft().client()
    client.declare_group("pay", "shop", deliveries_max=2, dead_letter_topic="failed")
    emit(client, "pay", b"1")
    for message in client.consume("pay", "shop"):
        count(client, message.id)
        client.fail(message)
    (letter,) = client.consume("failed", "shop")
    for _ in range(2):
        count(client, letter.idempotency_key)
    assert (client.get("count"), caplog.text) == (b"2", "")
    count(client, letter.id)
    assert caplog.text.count("idempotency_key") == 1


def test_the_history_names_the_cause_behind_a_long_error() -> None:
    client = FakeAft().client()
    group, wrapper = Exception("é" * 2000), RuntimeError()
    group.exceptions, wrapper.__cause__ = (wrapper, group), ValueError("card expired")
    client.declare_group("pay", "shop", deliveries_max=1, dead_letter_topic="failed")
    (sent,) = emit(client, "pay", b"1")
    for message in client.consume("pay", "shop"):
        client.fail(message, error=group)
    text = client.explain("pay", "shop", sent).history[0].error
    assert text.endswith("é; caused by RuntimeError; caused by ValueError: card expired")
    assert len(text.encode()) <= 1000


@pytest.mark.parametrize("topic_of_mailer", [None, "mails.dead"])
@ON_ONE_WAY
def test_a_handler_of_the_letters_of_two_groups_gets_a_warning(world: World, caplog, topic_of_mailer):
    client, letters = world.client, []
    billing, mailer = aft.Worker(client, "billing"), aft.Worker(client, "mailer")
    billing.on("orders", tries=1)(lambda message: 1 / 0)
    billing.on("orders.dead")(letters.append)
    mailer.on("orders", tries=1, dead_letter_topic=topic_of_mailer)(lambda message: None)
    mailer.drain()
    emit(client, "orders", b"17")
    billing.drain()
    assert len(letters) == 1
    assert ("also gets the dead letters of 'mailer'" in caplog.text) == (topic_of_mailer is None)


def test_a_job_that_runs_alone_holds_up_the_other_workers_of_its_process():
    first, second = JobLock(lambda: False), JobLock(lambda: False)
    assert first.acquire_exclusive("suspect")
    try:
        assert not second.try_acquire_shared("innocent")
    finally:
        first.release("suspect")
        second.release("innocent")
    assert second.try_acquire_shared("innocent")
    second.release("innocent")


def test_ordinary_jobs_get_a_turn_between_two_jobs_that_run_alone(monkeypatch):
    clock = types.SimpleNamespace(now_s=0.0, monotonic=lambda: clock.now_s)
    monkeypatch.setattr(job_lock, "time", clock)
    monkeypatch.setattr(job_lock, "_jobs", job_lock.PerProcess(job_lock._Jobs))
    payments, mails = JobLock(lambda: False), JobLock(lambda: False)
    assert payments.acquire_exclusive("first")
    # A stopped worker's job takes its place in the line, and does not wait.
    JobLock(lambda: True).acquire_exclusive("second")
    assert not mails.try_acquire_shared("mail")
    clock.now_s = 8
    payments.release("first")
    assert not payments._try_acquire_exclusive("second")
    assert mails.try_acquire_shared("mail")
    clock.now_s = 16
    assert not mails.try_acquire_shared("next mail")
    assert not payments._try_acquire_exclusive("second")
    mails.release("mail")
    assert payments._try_acquire_exclusive("second")


def test_a_job_that_runs_alone_for_long_holds_up_no_other_such_job(monkeypatch):
    clock = types.SimpleNamespace(now_s=0.0, monotonic=lambda: clock.now_s)
    monkeypatch.setattr(job_lock, "time", clock)
    monkeypatch.setattr(job_lock, "_jobs", job_lock.PerProcess(job_lock._Jobs))
    orders = JobLock(lambda: False)
    JobLock(lambda: True).acquire_exclusive("part")
    clock.now_s = 10
    assert orders.acquire_exclusive("order")
    clock.now_s = 9 + job_lock.WAIT_MAX_S
    assert not orders._try_acquire_exclusive("part")
    clock.now_s = 10 + job_lock.WAIT_MAX_S
    assert orders._try_acquire_exclusive("part")


def test_ordinary_jobs_get_a_turn_after_the_time_of_a_job_that_runs_alone(monkeypatch):
    clock = types.SimpleNamespace(now_s=0.0, monotonic=lambda: clock.now_s)
    monkeypatch.setattr(job_lock, "time", clock)
    monkeypatch.setattr(job_lock, "_jobs", job_lock.PerProcess(job_lock._Jobs))
    exports, mails = JobLock(lambda: False), JobLock(lambda: False)
    assert exports.acquire_exclusive("first")
    JobLock(lambda: True).acquire_exclusive("second")
    assert not mails.try_acquire_shared("mail")
    clock.now_s = job_lock.WAIT_MAX_S
    assert not exports._try_acquire_exclusive("second")
    assert mails.try_acquire_shared("mail")
    mails.release("mail")
    clock.now_s = 2 * job_lock.WAIT_MAX_S
    assert exports._try_acquire_exclusive("second")


def test_a_job_that_has_missed_a_short_turn_gets_the_next_one(monkeypatch):
    clock = types.SimpleNamespace(now_s=0.0, monotonic=lambda: clock.now_s)
    monkeypatch.setattr(job_lock, "time", clock)
    monkeypatch.setattr(job_lock, "_jobs", job_lock.PerProcess(job_lock._Jobs))
    exports, sleeps = JobLock(lambda: False), []
    clock.sleep = sleeps.append
    assert exports.acquire_exclusive("first")
    JobLock(lambda: True).acquire_exclusive("second")
    JobLock(lambda: bool(sleeps)).wait_until_open()
    clock.now_s = 10
    exports.release("first")
    assert not exports._try_acquire_exclusive("second")
