"""Python's loops, watches and locks on two nodes, while sidecars, the store and consumers are killed."""

from __future__ import annotations

import contextlib
import itertools
import math
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import aft
import pytest

from daemon import until
from ports import free_offset, free_port
from redis_server import Redis

#: Prints each message. It acknowledges the message when it gets a line.
WORKER = """
import math, sys, aft
client = aft.Client(sys.argv[1])
for message in client.consume("orders", "mail", wait=math.inf, lease=float(sys.argv[2])):
    print(message.payload.decode(), message.deliveries, flush=True)
    input()
    try:
        client.run(lambda txn: (txn.ack(message), txn.increment("sent")))
    except aft.UnexpectedValue as error:
        print(error.reason, flush=True)
"""

#: A signal handler closes the client. Further watches and a further loop are open at the exit.
STOPPED = """
import math, signal, sys, aft
client = aft.Client(sys.argv[1])
signal.signal(signal.SIGALRM, lambda *_: client.close())
client.run(lambda txn: [txn.emit(topic, b"") for topic in ("open", "orders")])
left_open = [client.consume("open", "mail"), *(client.watch(["a"]) for _ in range(10))]
list(map(next, left_open))
loop = client.watch(["a"]) if sys.argv[2] == "watch" else client.consume("orders", "mail", wait=math.inf)
for _ in loop:
    signal.setitimer(signal.ITIMER_REAL, 0.1)
"""


@pytest.fixture
def redis(place):
    server = Redis(place, "--appendonly", "yes", "--appendfsync", "always").start()
    yield server
    server.kill()


@pytest.fixture
def peers(redis, start):
    offsets = [free_offset(), free_offset()]
    names = ",".join(f"127.0.0.1:{offset}" for offset in offsets)
    store = ("--storage", "redis", "--redis-url", redis.url)
    return [start(*store, "--port-offset", one, "--peer", names, name=one) for one in offsets]


@contextlib.contextmanager
def worker(daemon, lease):
    command = [sys.executable, "-c", WORKER, daemon.ipc, str(lease)]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, bufsize=1) as process:
        try:
            yield process
        finally:
            process.kill()


def address(daemon, way):
    return daemon.ipc if way == "call" else daemon.url(way)


def follow(states, copy):
    for changes in states:
        copy.update(changes)


@pytest.mark.parametrize(
    ("way", "killed"), [("call", "store"), ("call", "sidecar"), ("grpc", "sidecar")]
)
def test_waits_outlast_a_restart(redis, start, caplog, way, killed):
    options = ("--storage", "redis", "--redis-url", redis.url, "--grpc", f"127.0.0.1:{free_port()}")
    options += ("--port-offset", free_offset())
    daemon = start(*options)
    # Beyond eight watches, they share a connection.
    got, copies, is_killed = [], [{} for _ in range(10)], threading.Event()

    def handle(messages):
        for message in messages:
            got.append(message.payload)
            # So the acknowledgement of the first message meets the outage.
            is_killed.wait(60)

    with ThreadPoolExecutor(11) as pool, aft.Client(address(daemon, way)) as client:
        client.run(lambda txn: (txn.put("k/gone", b"1"), txn.emit("orders", b"0")))
        messages = client.consume("orders", "mail", wait=math.inf)
        loops = [pool.submit(follow, client.watch(prefix="k/"), copy) for copy in copies]
        loops.append(pool.submit(handle, messages))
        until(lambda: all(copies) and got)
        with client.lock("job", ttl=600) as lock:
            (redis if killed == "store" else daemon).kill()
            is_killed.set()
            until(lambda: "the consumer of 'orders' in the group 'mail' waits" in caplog.text, 60)
            redis.start() if killed == "store" else start(*options)
            client.run(lambda txn: (txn.delete("k/gone"), txn.emit("orders", b"1")), lock=lock)
            assert not lock.lost
        until(lambda: got[-1] == b"1" and copies == [{"k/gone": None}] * 10, 60)
    assert [loop.result() for loop in loops] == [None] * 11
    assert got == [b"0", b"1"]


def test_no_call_succeeds_without_a_sidecar(daemon):
    with aft.Client(daemon.ipc, restart_deadline=0) as client:
        client.info()
        daemon.kill()
        # The first call finds the socket dead, so that the others look for an older sidecar.
        for call in (
            client.info,
            client.groups,
            lambda: list(client.consume("orders", "mail")),
            lambda: list(client.peek("orders", "mail")),
            lambda: client.redrive("orders", "mail"),
            client.lock("job", wait=0).__enter__,
        ):
            with pytest.raises(aft.SidecarAway):
                call()


@pytest.mark.parametrize(("way", "kind"), [("call", "consume"), ("grpc", "watch"), ("http", "consume")])
def test_a_signal_handler_ends_a_loop_and_the_exit_is_quiet(start, way, kind):
    daemon = start("--storage", "memory", "--grpc", "127.0.0.1:0", "--http", "127.0.0.1:0")
    command = [sys.executable, "-c", STOPPED, address(daemon, way), kind]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (ended.returncode, ended.stderr) == (0, "")
    with aft.Client(daemon.ipc) as client:
        assert len(list(client.consume("orders", "mail"))) == (kind == "watch")
        assert next(client.consume("open", "mail", wait=20)).deliveries == 2


def test_the_message_of_a_killed_worker_comes_before_its_lease_ends(peers):
    with aft.Client(peers[1].ipc) as client, worker(peers[0], lease=3600) as killed:
        client.run(lambda txn: [txn.emit("orders", b"%d" % number) for number in range(2)])
        assert killed.stdout.readline() == "0 1\n"
        assert list(client.consume("orders", "mail")) == []
        killed.kill()
        with contextlib.closing(client.consume("orders", "mail", wait=60)) as messages:
            again = [next(messages) for _ in range(2)]
        assert [(one.payload, one.deliveries) for one in again] == [(b"0", 2), (b"1", 1)]


def test_a_slow_worker_keeps_its_message_and_a_paused_one_cannot_commit(peers):
    with aft.Client(peers[1].ipc, fresh=True) as client, worker(peers[0], lease=2) as slow:
        client.declare_group("orders", "mail", shared=True)
        client.run(lambda txn: txn.emit("orders", b"17"))
        assert slow.stdout.readline() == "17 1\n"
        assert list(client.consume("orders", "mail", wait=3)) == []
        slow.send_signal(signal.SIGSTOP)
        with contextlib.closing(client.consume("orders", "mail", wait=60)) as messages:
            message = next(messages)
            slow.send_signal(signal.SIGCONT)
            slow.stdin.write("\n")
            assert slow.stdout.readline() == "message_lost\n"
            client.run(lambda txn: (txn.ack(message), txn.increment("sent")))
        assert (client.get("sent"), list(client.consume("orders", "mail"))) == (b"1", [])


def test_holders_on_two_nodes_lose_no_update_and_a_watch_sees_whole_ones(peers):
    def move(txn):
        moved = int(txn.get("to") or 0) + 1
        txn.put_many({"from": b"%d" % -moved, "to": b"%d" % moved})

    def work(daemon):
        with aft.Client(daemon.ipc) as client:
            for _ in range(5):
                with client.lock("job") as lock:
                    tokens.append(lock.token)
                    client.run(move, lock=lock)

    tokens, seen = [], [0]
    with aft.Client(peers[0].ipc) as client, ThreadPoolExecutor(4) as pool:
        workers = [pool.submit(work, daemon) for daemon in peers * 2]
        # A failure of a worker must not leave the watch waiting.
        (timer := threading.Timer(60, client.close)).start()
        for state in client.watch(["from", "to"]):
            seen.append(int(state["to"] or 0))
            assert int(state["from"] or 0) == -seen[-1]
            if seen[-1] == 20:
                break
        timer.cancel()
    assert [one.result() for one in workers] == [None] * 4
    assert (seen[-1], seen, tokens) == (20, sorted(seen), sorted(set(tokens)))


def jobs_around_a_close(worker, other, moment):
    """Close the worker as a signal handler would: at the call or return with this number.

    Gives the messages of both clients, or ``None`` if the worker has its second one before.
    """
    loop, moments = worker.consume("jobs", "workers"), itertools.count()
    seen = [next(loop)]

    def close_in_time(*_):
        if next(moments) == moment:
            worker.close()
            seen.extend(other.consume("jobs", "workers"))

    sys.setprofile(close_in_time)
    try:
        second = next(loop, None)
    finally:
        sys.setprofile(None)
    seen += filter(None, [second, *loop, *other.consume("jobs", "workers")])
    return seen if next(moments) > moment else None


def test_closing_a_client_at_any_moment_costs_no_job(daemon):
    with aft.Client(daemon.ipc) as client:
        client.declare_group("jobs", "workers", shared=True, deliveries_max=1, dead_letter_topic="dead")
        for moment in itertools.count():
            client.run(lambda txn: [txn.emit("jobs", payload) for payload in (b"1", b"2")])
            with aft.Client(daemon.ipc) as worker:
                seen = jobs_around_a_close(worker, client, moment)
            if seen is None:
                break
            assert sorted(message.payload for message in seen) == [b"1", b"2"], moment
            assert client.groups("jobs")[0].dead_letters == 0, moment
    assert moment > 20
