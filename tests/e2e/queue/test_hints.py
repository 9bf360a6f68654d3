"""The store's hints wake those who wait, and nothing but time depends on them."""

from __future__ import annotations

import contextlib
import math
import queue
import threading
import time
import uuid
from collections.abc import Callable, Iterable

import aft
import pytest

from children import SHARED, Stores, options_of, relay
from daemon import BINARY, Daemon, until
from postgres_server import pgbouncer
from ready_list import FAR_MS, ReadyList


def in_background(events: Iterable[object]) -> queue.SimpleQueue:
    """Put each event into a queue, until their client is closed."""
    arrived = queue.SimpleQueue()
    threading.Thread(target=lambda: [arrived.put(event) for event in events], daemon=True).start()
    return arrived


def pass_news(
    sender: aft.Client, jobs: queue.SimpleQueue, states: queue.SimpleQueue, news: bytes
) -> None:
    sender.run(lambda txn: (txn.emit("jobs", news), txn.put("flag", news)))
    assert jobs.get(timeout=60).payload == news
    assert states.get(timeout=60) == {"flag": news}


def wait_on(client: aft.Client) -> tuple[queue.SimpleQueue, queue.SimpleQueue]:
    client.declare_group("jobs", "g", shared=True)
    states = in_background(client.watch(["flag"]))
    assert states.get(timeout=60) == {"flag": None}
    return in_background(client.consume("jobs", "g", wait=math.inf)), states


@pytest.mark.parametrize("kind", SHARED)
def test_an_idle_worker_hardly_calls_the_store_and_still_gets_all_news(
    kind: str, stores: Stores
) -> None:
    url, requests = stores.url(kind), []
    with (
        aft.start(url, program=BINARY) as sender,
        relay(url, requests.append) as counted,
        aft.start(counted, program=BINARY) as worker,
    ):
        waits = wait_on(worker)
        pass_news(sender, *waits, b"first")

        def is_quiet() -> bool:
            # Polls would make 24 calls in this time.
            requests.clear()
            time.sleep(3)
            return len(requests) <= 3

        until(is_quiet, 60)
        # The first rare poll finds the worker's own commits, which bring it no hint.
        time.sleep(8)
        until(is_quiet, 40)
        pass_news(sender, *waits, b"second")


@pytest.mark.timed
@pytest.mark.parametrize("kind", SHARED)
@pytest.mark.parametrize("how", [["--ephemeral"], []], ids=["ephemeral", "permanent"])
def test_news_come_sooner_than_any_poll(
    kind: str, how: list[str], stores: Stores, start: Callable[..., Daemon]
) -> None:
    url, turns = stores.url(kind), iter(range(10_000))
    with (
        aft.start(url, program=BINARY) as sender,
        aft.Client(start(*options_of(url), *how).ipc) as worker,
    ):
        waits = wait_on(worker)

        def is_quick() -> bool:
            # The quickest polls would take 2.5 s.
            began = time.monotonic()
            for _ in range(10):
                pass_news(sender, *waits, b"%d" % next(turns))
            return time.monotonic() - began < 1.5

        until(is_quick, 30)


@pytest.mark.timed
@pytest.mark.parametrize("kind", SHARED)
def test_the_cancellation_of_a_paused_message_frees_its_lane_sooner_than_any_poll(kind, stores):
    url = stores.url(kind)
    with aft.start(url, program=BINARY) as sender, aft.start(url, program=BINARY) as worker:
        worker.declare_group("jobs", "g", shared=True)
        jobs = in_background(worker.consume("jobs", "g", wait=math.inf, auto_ack=False, held=2))

        def seconds_after_a_cancellation():
            paused = sender.run(lambda txn: txn.emit("jobs", b"paused", key="k", delay=0.01)).value
            worker.fail(jobs.get(timeout=60), delay=3600)
            sender.run(lambda txn: txn.emit("jobs", b"next", key="k", delay=0.01))
            # The worker must have found the lane paused, and wait again.
            time.sleep(0.5)
            assert jobs.empty()
            began = time.monotonic()
            sender.run(lambda txn: txn.cancel("jobs", paused))
            worker.ack(jobs.get(timeout=60))
            return time.monotonic() - began

        until(lambda: sum(seconds_after_a_cancellation() for _ in range(3)) < 1.5, 30)


@pytest.mark.parametrize("kind", SHARED)
def test_a_sidecar_that_can_get_no_hints_says_so_and_polls(
    kind: str, stores: Stores, start: Callable[..., Daemon]
) -> None:
    url = stores.url(kind)
    with contextlib.ExitStack() as stack:
        sender = stack.enter_context(aft.start(url, program=BINARY))
        if kind == "postgres":
            url = stack.enter_context(pgbouncer(stores.postgres))
        else:
            stores.redis.cli("ACL", "SETUSER", "default", "-@pubsub")
        sidecar = start("--ephemeral", "--log=info", *options_of(url))
        waits = wait_on(stack.enter_context(aft.Client(sidecar.ipc)))
        pass_news(sender, *waits, b"first")
        sidecar.wait_for_log("it gives no hints")
        pass_news(sender, *waits, b"second")


@pytest.mark.timed
def test_consumers_have_hints_before_other_sidecars_know_of_their_new_daemon(stores, start):
    url = stores.url("postgres")

    def is_quick():
        daemon = start(*options_of(url), name=(topic := uuid.uuid4().hex[:8]))
        with aft.Client(daemon.ipc) as worker:
            # A commit of another process makes the daemon want to hear of all.
            sender.declare_group(topic, "g", shared=True)
            worker.get("any", fresh=True)
            jobs, began = in_background(worker.consume(topic, "g", wait=math.inf)), time.monotonic()
            for _ in range(5):
                # After its acknowledgement, the consumer waits.
                until(lambda: sender.groups(topic)[0].backlog == 0, 60)
                sender.run(lambda txn: txn.emit(topic, b"job"))
                assert jobs.get(timeout=60).payload == b"job"
            seconds = time.monotonic() - began
        daemon.kill()
        # The other sidecars have 2.5 s to learn of a subscriber.
        return seconds < 1.5

    with aft.start(url, program=BINARY) as sender:
        until(is_quick, 30)


@pytest.mark.timed
def test_a_message_that_another_sidecar_gives_back_comes_sooner_than_any_poll(stores):
    with aft.start(stores.url("postgres"), program=BINARY) as client:
        client.declare_group("jobs", "g", shared=True)
        assert list(client.consume("jobs", "g")) == []
        client.run(lambda txn: txn.emit("jobs", b"job"))
        other = stores.stack.enter_context(ReadyList.of_group(stores.postgres, "jobs", "g"))
        (reserved,) = other.take(until_ms=FAR_MS)
        jobs = in_background(client.consume("jobs", "g", wait=math.inf))
        with pytest.raises(queue.Empty):
            jobs.get(timeout=1.5)
        other.take(0, verdicts=[(reserved, FAR_MS, "free")])
        assert jobs.get(timeout=3).payload == b"job"


def test_a_sidecar_subscribes_when_hints_become_possible(
    stores: Stores, start: Callable[..., Daemon]
) -> None:
    url = stores.url("redis")
    stores.redis.cli("ACL", "SETUSER", "default", "-subscribe")
    sidecar = start("--ephemeral", "--log=info", *options_of(url))
    with aft.Client(sidecar.ipc) as worker:
        wait_on(worker)
        sidecar.wait_for_log("it gives no hints")
        stores.redis.cli("ACL", "SETUSER", "default", "+subscribe")
        until(lambda: stores.redis.cli("PUBSUB", "CHANNELS"), 60)


@pytest.mark.parametrize("kind", SHARED)
def test_a_broken_subscription_is_made_again(kind: str, stores: Stores) -> None:
    url, listeners = stores.url(kind), "FROM pg_stat_activity WHERE query LIKE 'SET tcp_user_timeout%'"

    def break_subscription() -> bool:
        if kind == "redis":
            return stores.redis.cli("CLIENT", "KILL", "TYPE", "pubsub") == "1"
        return stores.postgres.sql(f"SELECT pg_terminate_backend(pid) {listeners}") == "t"

    with aft.start(url, program=BINARY) as sender, aft.start(url, program=BINARY) as worker:
        waits = wait_on(worker)
        for news in (b"first", b"second"):
            until(break_subscription, 60)
            pass_news(sender, *waits, news)


def test_an_idle_child_does_not_keep_looking_for_garbage(stores):
    requests, flags = [], ["--collect-each", "100ms"]
    with (
        relay(stores.url("redis"), requests.append) as counted,
        aft.start(counted, program=BINARY, flags=flags) as client,
    ):
        client.put("k", b"v")

        def is_silent():
            # With these flags, a step of the collector is due each second.
            requests.clear()
            time.sleep(3)
            return not requests

        until(is_silent, 30)
