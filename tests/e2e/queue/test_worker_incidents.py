"""Workers beside jobs that kill or fork, a distant operator, and a store that goes away."""

import contextlib
import itertools
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import aft
import pytest

from children import SHARED, relay
from daemon import BINARY, until

#: In the first run, the killer waits until all other jobs have begun.
KILLER = """
import os, sys, threading, time, aft
client, together = aft.Client(sys.argv[1]), threading.Barrier(4)
worker = aft.Worker(client, "shop")

def job(message):
    if message.deliveries == 1:
        together.wait(60)
    if message.payload == b"kills":
        os._exit(9)
    time.sleep(60 if message.deliveries == 1 else 0.1)
    client.increment("done")

for topic in ("render", "mail"):
    worker.on(topic, threads=2, tries=2)(job)
worker.drain()
"""
FORKER = """
import multiprocessing, time, aft, aft.testing
client = aft.testing.FakeAft().client()
worker = aft.Worker(client, "shop")

@worker.on("render")
def render(message):
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[30])
    child.start()
    child.terminate()
    child.join()
    print(child.exitcode)
    worker.stop()

client.run(lambda txn: txn.emit("render", b""))
worker.run()
"""


@contextlib.contextmanager
def running(worker):
    with ThreadPoolExecutor(1) as thread:
        run = thread.submit(worker.run)
        try:
            yield
        finally:
            worker.stop()
        run.result()


def test_a_job_that_kills_its_worker_is_the_only_dead_letter(daemon):
    messages = [("render", b"kills"), ("render", b"1"), ("mail", b"2"), ("mail", b"3")]
    with aft.Client(daemon.ipc, deadline=60) as client:
        client.run(lambda txn: [txn.emit(*message) for message in messages])
        for status in (9, 9, 0):
            assert subprocess.call([sys.executable, "-c", KILLER, os.fspath(daemon.ipc)]) == status
            until(lambda: not any(group.held for group in client.groups()), 60)
        assert [(group.backlog, group.dead_letters) for group in client.groups()] == [(0, 0), (0, 1)]
        assert client.get("done") == b"3"


def test_a_message_that_hangs_in_the_only_thread_becomes_a_dead_letter(stores):
    may_end = threading.Event()
    with aft.start(stores.url("redis"), program=BINARY) as client, contextlib.ExitStack() as stack:
        worker = aft.Worker(client, "shop")
        worker.on("mail", timeout=0.2, tries=3, pause=0.1)(lambda message: may_end.wait(120))
        client.run(lambda txn: txn.emit("mail", b"hangs"))
        stack.enter_context(running(worker))
        stack.callback(may_end.set)
        until(lambda: [(group.dead_letters, group.overdue) for group in client.groups()] == [(1, 1)], 60)


@pytest.mark.parametrize("kind", SHARED)
def test_the_end_of_a_slow_job_recalls_only_the_letter_that_nobody_holds(stores, kind):
    may_end, seen = threading.Event(), []
    with aft.start(stores.url(kind), program=BINARY) as client, contextlib.ExitStack() as stack:
        worker = aft.Worker(client, "shop")
        client.declare_group("mail.dead", "refunds", shared=True)

        @worker.on("mail", threads=3, limit=2, timeout=1, tries=2, pause=0.1)
        def mail(message):
            seen.append((message.payload, message.deliveries))
            may_end.wait(120)

        client.run(lambda txn: [txn.emit("mail", payload) for payload in (b"a", b"b")])
        stack.enter_context(running(worker))
        stack.callback(may_end.set)
        until(lambda: client.groups("mail") and client.groups("mail")[0].dead_letters == 2, 60)
        held = next(stack.enter_context(contextlib.closing(client.consume("mail.dead", "refunds"))))
        may_end.set()
        until(lambda: len(seen) == 3 and client.groups("mail")[0].held == 0, 60)
        assert seen[2] == (b"b" if held.payload == b"a" else b"a", 2)
        assert (client.groups("mail")[0].backlog, client.groups("mail")[0].dead_letters) == (0, 1)


@pytest.mark.parametrize("kind", SHARED)
def test_a_handled_dead_letter_is_gone_at_once(stores, kind):
    with aft.start(stores.url(kind), program=BINARY) as client:
        worker = aft.Worker(client, "shop")
        worker.on("pay", tries=1)(lambda message: 1 / 0)
        worker.on("pay.dead")(lambda message: None)
        for _ in range(3):
            client.run(lambda txn: txn.emit("pay", b""))
            worker.drain()
            assert not any(group.dead_letters for group in client.groups())
            assert client.redrive("pay", "shop") == 0


@pytest.mark.parametrize("kind", ["directory", *SHARED])
def test_rivals_take_each_dead_letter_once(stores, kind):
    with aft.start(stores.url(kind), program=BINARY) as client:
        for rivals in itertools.combinations(["redrive", "purge", "drop", "refund"], 2):
            assert sum(letters_taken_by(client, rivals, 20)) == 20, rivals


def letters_taken_by(client, rivals, count):
    topic = "-".join(rivals)
    dead = f"{topic}.dead"
    worker = aft.Worker(client, "shop")
    worker.on(topic, tries=1)(lambda message: 1 / 0)
    ids = client.run(lambda txn: [txn.emit(topic, b"") for _ in range(count)]).value
    worker.drain()
    client.declare_group(dead, "refunds", shared=True)

    def refund(letter):
        with contextlib.suppress(aft.AftError):
            client.run(lambda txn: txn.ack(letter))
            return 1
        return 0

    ways = {
        "redrive": lambda: client.redrive(topic, "shop"),
        "purge": lambda: client.purge(topic, "shop", dead_letters=True),
        "drop": lambda: client.drop(dead, "refunds", ids),
        "refund": lambda: sum(map(refund, letters)),
    }
    with contextlib.closing(client.consume(dead, "refunds", auto_ack=False, held=count)) as pool:
        letters = [next(pool) for _ in ids]
        with ThreadPoolExecutor(2) as threads:
            return list(threads.map(lambda rival: ways[rival](), rivals))


def test_a_purge_without_a_group_drops_the_dead_letters_of_all(daemon):
    with aft.Client(daemon.ipc) as client:
        workers = [aft.Worker(client, group) for group in ("shop", "bank")]
        for worker in workers:
            worker.on("pay", tries=1)(lambda message: 1 / 0)
            worker.drain()
        client.run(lambda txn: txn.emit("pay", b""))
        for worker in workers:
            worker.drain()
        assert client.purge("pay", dead_letters=True) == 2
        assert not any(group.dead_letters for group in client.groups())


def test_the_child_of_a_job_ends_at_sigterm():
    assert subprocess.check_output([sys.executable, "-c", FORKER], text=True) == "-15\n"


@pytest.mark.parametrize("kind", SHARED)
def test_a_distant_purge_beside_a_busy_worker_counts_what_it_drops(stores, kind):
    url = stores.url(kind)
    with (
        relay(url, before_reply=lambda _: time.sleep(0.02)) as distant,
        aft.start(url, program=BINARY) as client,
        aft.start(distant, program=BINARY) as operator,
    ):
        worker, sent = aft.Worker(client, "shop"), []

        @worker.on("mail", threads=4)
        def mail(message):
            time.sleep(0.05)
            with contextlib.suppress(aft.UnexpectedValue):
                client.run(lambda txn: txn.ack(message))
                sent.append(message.payload)

        client.run(lambda txn: [txn.emit("mail", b"old") for _ in range(400)])
        with running(worker):
            until(lambda: sent, 60)
            dropped = operator.purge("mail", "shop")
            client.run(lambda txn: txn.emit("mail", b"new"))
            until(lambda: b"new" in sent, 60)
        assert dropped == 400 - sent.count(b"old") > 0


def test_a_purge_keeps_the_pause_of_an_operator(stores):
    with aft.start(stores.url("redis"), program=BINARY) as client:
        client.declare_group("mail", "shop")
        client.run(lambda txn: txn.emit("mail", b""))
        client.pause_group("mail", "shop")
        assert (client.purge("mail", "shop"), client.groups()[0].is_paused) == (1, True)


def test_a_running_job_keeps_its_message_through_an_outage(stores):
    url, begun, may_end = stores.url("redis"), [], threading.Event()
    holder_is_up, rival_is_up = threading.Event(), threading.Event()
    with aft.start(url, program=BINARY) as shop, contextlib.ExitStack() as stack:
        shop.run(lambda txn: txn.emit("bill", b"January"))
        for is_up in (holder_is_up, rival_is_up):
            is_up.set()
            way = stack.enter_context(relay(url, before_reply=lambda _, is_up=is_up: is_up.wait(60)))
            worker = aft.Worker(stack.enter_context(aft.start(way, program=BINARY)), "shop", lease=4)
            worker.on("bill")(lambda message: (begun.append(message.id), may_end.wait(120)))
            stack.enter_context(running(worker))
            until(lambda: begun, 60)
        stack.callback(may_end.set)
        time.sleep(1)
        holder_is_up.clear()
        rival_is_up.clear()
        until(lambda: not shop.groups()[0].held, 60)
        # The rival comes back first.
        for is_up in (rival_is_up, holder_is_up):
            time.sleep(1.5)
            is_up.set()
        until(lambda: shop.groups()[0].held, 60)
        assert [message.deliveries for message in shop.peek("bill", "shop")] == [1]


@pytest.mark.parametrize("is_away", [False, True])
def test_a_worker_that_stops_without_its_acknowledgement_warns(daemon, caplog, is_away):
    with aft.Client(daemon.ipc) as client:
        worker = aft.Worker(client, "shop")

        @worker.on("mail")
        def mail(message):
            worker.stop()
            if is_away:
                daemon.kill()

        client.run(lambda txn: txn.emit("mail", b"17"))
        worker.run()
    assert ("has not acknowledged its last message" in caplog.text) == is_away
