"""The rows for workers that have sidecars of their own, on a store that is 0.5 ms away."""

from __future__ import annotations

import contextlib
import math
import queue
import random
import statistics
import threading
import time
from collections.abc import Callable, Generator, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, TypeAlias

import aft

from benchmark import work
from benchmark.distant import CHILD, KINDS, Distant
from benchmark.figure import RATE, Figure
from benchmark.rig import Rig
from benchmark.timing import FULL, WAIT_MAX_S, Work

GROUP = "mailer"
BATCH = 100
TAKE = "DELETE FROM {0} WHERE id = (SELECT id FROM {0} ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED)"

Loop: TypeAlias = Generator[Any, None, None]


def _emit(client: aft.Client, topic: str, count: int = 1) -> None:
    with client.transaction() as txn:
        for _ in range(count):
            txn.emit(topic, b"x")


def _own_loops(clients: Sequence[aft.Client], topic: str, batches: int) -> list[Loop]:
    def consume(client: aft.Client) -> Loop:
        with contextlib.closing(client.consume(topic, GROUP, wait=math.inf)) as messages:
            yield from messages

    clients[0].declare_group(topic, GROUP, shared=True)
    for _ in range(batches):
        _emit(clients[0], topic, BATCH)
    return [consume(client) for client in clients]


def _stream_loop(store: Distant, topic: str) -> Loop:
    redis, name = store.redis(), work.new_id()
    while True:
        found: Any = redis.xreadgroup(GROUP, name, {topic: ">"}, count=1, block=0)
        for _, [(entry_id, fields)] in found:
            yield fields
            redis.xack(topic, GROUP, entry_id)


def _peer_loops(store: Distant, workers: int, batches: int) -> list[Loop]:
    if not store.is_postgres:
        pipeline = store.redis().pipeline()
        pipeline.xgroup_create("jobs", GROUP, mkstream=True)
        for _ in range(batches * BATCH):
            pipeline.xadd("jobs", {"payload": b"x"})
        pipeline.execute()
        return [_stream_loop(store, "jobs") for _ in range(workers)]

    def take_rows(database: Any) -> Loop:
        while database.execute(TAKE.format("jobs")).rowcount:
            yield None
            database.commit()

    rows = f"INSERT INTO jobs SELECT generate_series(1, {batches * BATCH})"
    store.sql().execute(f"CREATE TABLE jobs (id bigint PRIMARY KEY); {rows}")
    return [take_rows(store.sql(autocommit=False)) for _ in range(workers)]


def _per_s(loops: Sequence[Loop], job_s: float, seconds: float) -> float:
    """Let each loop handle messages in a thread. A worker's time begins with its first message."""

    def rate_of(loop: Loop) -> float:
        with contextlib.closing(loop):
            next(loop)
            began, done = time.perf_counter(), 0
            while not done or time.perf_counter() < began + seconds:
                time.sleep(job_s)
                next(loop)
                done += 1
            return done / (time.perf_counter() - began)

    with ThreadPoolExecutor(len(loops)) as pool:
        return sum(pool.map(rate_of, loops))


def _throughputs(store: Distant) -> list[Figure]:
    effort = store.rig.effort
    seconds, is_full = effort.rounds * effort.crowd_turn_s, effort == FULL
    (few, many), batches = (8, 32) if is_full else (2, 2), 30 if is_full else 1
    peer = 1e6 / _per_s(_peer_loops(store, few, batches), 0.02, seconds)
    peer_title, figures = "`SKIP LOCKED`" if store.is_postgres else "Streams", []
    for kind in KINDS:
        own = 1e6 / _per_s(_own_loops(store.workers(kind, few), "short", batches), 0.02, seconds)
        title = store.title(f"a job of 20 ms among {few} workers", kind)
        figures.append(Figure(title, "us", own, peer_title, peer, at_most=1.3))
    own = _per_s(_own_loops(store.workers(CHILD, many), "long", batches), 0.2, seconds)
    title = store.title(f"jobs of 200 ms among {many} workers", CHILD)
    return [*figures, Figure(title, RATE, own, "no time between jobs", many / 0.2, at_least=0.85)]


def _arrivals(events: Callable[[], Iterable[object]]) -> queue.SimpleQueue[float]:
    """Note the time of each event in a thread, which ends with the row."""
    times: queue.SimpleQueue[float] = queue.SimpleQueue()

    def note() -> None:
        with contextlib.suppress(Exception):
            for _ in events():
                times.put(time.perf_counter())

    threading.Thread(target=note, daemon=True).start()
    return times


def _until_arrival_us(rig: Rig, send: Work, times: queue.SimpleQueue[float]) -> tuple[float, float]:
    """The median times from a call until its event, and until its return."""
    arrivals, calls = [], []
    for _ in range(8 * rig.effort.rounds):
        # Uneven pauses keep polls from falling into step.
        time.sleep(random.uniform(0.2, 1) * rig.effort.turn_s)
        began = time.perf_counter()
        send()
        calls.append(time.perf_counter() - began)
        arrivals.append(times.get(timeout=WAIT_MAX_S) - began)
    return 1e6 * statistics.median(arrivals), 1e6 * statistics.median(calls)


def _stream_arrival_us(store: Distant) -> float:
    redis = store.redis()
    redis.xgroup_create("stream", GROUP, mkstream=True)
    times = _arrivals(partial(_stream_loop, store, "stream"))
    return _until_arrival_us(store.rig, lambda: redis.xadd("stream", {"payload": b"x"}), times)[0]


def _subscribe_arrival_us(store: Distant) -> float:
    """The like of `LISTEN` on Redis: a notification, and then one command that takes the message."""
    sender: Any = store.redis()
    listener, taker = sender.pubsub(), store.redis()
    listener.subscribe("mails")
    listener.get_message(timeout=WAIT_MAX_S)
    times = _arrivals(lambda: (taker.lpop("mails") for _ in listener.listen()))

    def send() -> None:
        sender.pipeline(transaction=False).rpush("mails", b"x").publish("mails", b"").execute()

    return _until_arrival_us(store.rig, send, times)[0]


def _listen_arrival_us(store: Distant) -> float:
    sender, listener, taker = store.sql(), store.sql(), store.sql()
    sender.execute("CREATE TABLE mails (id bigserial PRIMARY KEY)")
    listener.execute("LISTEN mails")
    times = _arrivals(lambda: (taker.execute(TAKE.format("mails")) for _ in listener.notifies()))
    insert = "WITH new AS (INSERT INTO mails DEFAULT VALUES) SELECT pg_notify('mails', '')"
    return _until_arrival_us(store.rig, lambda: sender.execute(insert), times)[0]


def _messages(store: Distant) -> list[Figure]:
    peer = _listen_arrival_us(store) if store.is_postgres else _subscribe_arrival_us(store)
    stream, figures = None if store.is_postgres else _stream_arrival_us(store), []
    for kind in KINDS:
        sender, consumer = store.workers(kind, 2)
        (loop,) = _own_loops([consumer], "mails", 0)
        times = _arrivals(partial(iter, loop))
        own, _ = _until_arrival_us(store.rig, partial(_emit, sender, "mails"), times)
        title = store.title("from a commit to a consumer on another sidecar", kind)
        peer_title = "`LISTEN`" if store.is_postgres else "`SUBSCRIBE`"
        figures.append(Figure(title, "us", own, peer_title, peer, at_most=3))
        if stream is not None:
            figures.append(Figure(title, "us", own, "Streams", stream))
    return figures


def _watcher(store: Distant) -> Figure:
    writer, watcher = store.workers(CHILD, 2)
    times = _arrivals(partial(watcher.watch, ["flag"]))
    times.get(timeout=WAIT_MAX_S)
    own, commit = _until_arrival_us(store.rig, lambda: writer.put("flag", work.new_id().encode()), times)
    title = store.title("from a commit to a watcher on another sidecar", CHILD)
    return Figure(title, "us", own, "the commit", commit, at_most=3)


def _lock(store: Distant, commit_us: float | None) -> Figure:
    """Each waiter takes the lock once. The first half of the hand-overs counts."""
    count = 400 if store.rig.effort == FULL else 4
    (holder, *clients), grants = store.workers(CHILD, 5), list[float]()

    def take(number: int) -> None:
        with clients[number % len(clients)].lock("crowd", wait=WAIT_MAX_S):
            grants.append(time.perf_counter())

    with ThreadPoolExecutor(count) as pool:
        with holder.lock("crowd"):
            taken, until = pool.map(take, range(count)), time.monotonic() + WAIT_MAX_S
            while holder.lock_status("crowd").waiters < count and time.monotonic() < until:
                time.sleep(0.1)
        list(taken)
    own = 1e6 * (grants[count // 2] - grants[0]) / (count // 2)
    title = store.title(f"hand-over of a lock with {count} waiters", CHILD)
    return Figure(title, "us", own, "a commit", commit_us, at_most=5)


def _idle(store: Distant) -> Figure:
    consumer, watcher = store.workers(CHILD, 2)
    (loop,) = _own_loops([consumer], "silent", 0)
    _arrivals(partial(iter, loop))
    _arrivals(partial(watcher.watch, prefix="silent/"))
    seconds = max(store.rig.effort.settle_s, 0.1)
    time.sleep(seconds / 4)
    before = store.requests.value
    time.sleep(seconds)
    calls = (store.requests.value - before) / 2 * 5 / seconds
    title = store.title("calls of an idle consumer or watcher in 5 s", CHILD)
    return Figure(title, "", calls, at_most=1)


def _workers_on(rig: Rig, name: str) -> list[Figure]:
    # The sidecars of one figure must not load the store of the next one.
    def alone(measure: Callable[[Distant], Any]) -> Any:
        with Rig(rig.program, rig.effort) as own:
            return measure(Distant(own, name))

    watcher = alone(_watcher)
    lock = alone(partial(_lock, commit_us=watcher.peer))
    return [*alone(_throughputs), *alone(_messages), watcher, lock, alone(_idle)]


def workers_postgres(rig: Rig) -> list[Figure]:
    """Consumers, a watcher and a lock on sidecars of their own, with PostgreSQL 0.5 ms away."""
    return _workers_on(rig, "PostgreSQL")


def workers_redis(rig: Rig) -> list[Figure]:
    """The same with Redis."""
    return _workers_on(rig, "Redis")
