"""The rows for messages. The peers are the queues that programs build on the same stores."""

from __future__ import annotations

import contextlib
import json
import math
import statistics
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from http.client import HTTPConnection
from multiprocessing.connection import Connection
from typing import Any

import aft
import psycopg
from redis import Redis

from benchmark import servers, work
from benchmark.figure import RATE, Figure
from benchmark.rig import Rig
from benchmark.timing import FORK, FULL, WAIT_MAX_S, Effort, Work, medians_us

WORKERS = 8
"""The number of producers, and of consumers."""

GROUP = "mailer"
PAYLOAD = b"m" * 100
BATCH = 1000
"""The most messages in one request of the sidecar."""

SQL_POLL_S = 0.005
"""The pause of a consumer that finds the table empty. NOTIFY would make the commits take turns."""

SETTLE_S = 0.005
"""The pause in which a consumer acknowledges its message, and begins to wait again."""


@dataclass(frozen=True)
class Queue:
    """One kind of queue. Each function takes a new topic."""

    create: Callable[[str], object]
    #: Connects, and gives the work that commits one write with one message.
    producer: Callable[[str], Work]
    #: Connects, and gives an iterator that has an item for each handled message.
    consumer: Callable[[str], Iterator[object]]


def _order(client: aft.Client, topic: str) -> None:
    with client.transaction() as txn:
        txn.put(f"order/{work.new_id()}", PAYLOAD)
        txn.emit(topic, PAYLOAD)


def _of_aft(client: aft.Client) -> Queue:
    return Queue(
        lambda topic: client.declare_group(topic, GROUP, shared=True),
        lambda topic: partial(_order, client, topic),
        lambda topic: client.consume(topic, GROUP, wait=math.inf),
    )


def _table(url: str) -> Queue:
    def create(topic: str) -> None:
        with psycopg.connect(url) as database:
            database.execute("CREATE TABLE IF NOT EXISTS orders (id text PRIMARY KEY, value bytea)")
            database.execute(f"CREATE TABLE {topic} (id bigserial PRIMARY KEY, payload bytea)")

    def order(database: psycopg.Connection[Any], topic: str) -> None:
        database.execute("INSERT INTO orders VALUES (%s, %s)", (work.new_id(), PAYLOAD))
        database.execute(f"INSERT INTO {topic} (payload) VALUES (%s)", (PAYLOAD,))
        database.commit()

    def handle(database: psycopg.Connection[Any], topic: str) -> Iterator[object]:
        oldest = f"SELECT id FROM {topic} ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED"
        while True:
            taken = database.execute(f"DELETE FROM {topic} WHERE id = ({oldest}) RETURNING payload")
            if (row := taken.fetchone()) is not None:
                yield row
            database.commit()
            if row is None:
                time.sleep(SQL_POLL_S)

    return Queue(
        create,
        lambda topic: partial(order, psycopg.connect(url), topic),
        lambda topic: handle(psycopg.connect(url), topic),
    )


def _stream(url: str) -> Queue:
    def order(redis: Redis, topic: str) -> None:
        both = redis.pipeline()
        both.set(f"order/{work.new_id()}", PAYLOAD)
        both.xadd(topic, {"payload": PAYLOAD})
        both.execute()

    def handle(redis: Redis, topic: str) -> Iterator[object]:
        name = work.new_id()
        while True:
            found: Any = redis.xreadgroup(GROUP, name, {topic: ">"}, count=1, block=1000)
            for _, [(entry_id, fields)] in found:
                yield fields
                redis.xack(topic, GROUP, entry_id)

    return Queue(
        lambda topic: Redis.from_url(url).xgroup_create(topic, GROUP, mkstream=True),
        lambda topic: partial(order, Redis.from_url(url), topic),
        lambda topic: handle(Redis.from_url(url), topic),
    )


@contextlib.contextmanager
def _running(*works: Work) -> Iterator[Callable[[], None]]:
    """Do each work in a process, which ends with the block. Gives a check that none has failed."""
    processes = [FORK.Process(target=one, daemon=True) for one in works]
    until = time.monotonic() + WAIT_MAX_S

    def check() -> None:
        if any(process.exitcode for process in processes) or time.monotonic() > until:
            raise RuntimeError("a process has failed, or a message has not arrived")

    with contextlib.ExitStack() as stack:
        for process in processes:
            process.start()
            stack.callback(process.join)
            stack.callback(process.kill)
        yield check


def _handled_per_s(queue: Queue, seconds: float) -> float:
    """Let the producers work for a time. The measurement ends when their last message is handled."""
    topic = f"topic_{work.new_id()}"
    queue.create(topic)
    # Each process writes only its own count. A producer tells its count at its end.
    emitted, handled = FORK.RawArray("q", WORKERS), FORK.RawArray("q", WORKERS)
    connected = FORK.Barrier(2 * WORKERS + 1, timeout=WAIT_MAX_S)

    def produce(number: int) -> None:
        order, count = queue.producer(topic), 0
        connected.wait()
        end = time.perf_counter() + seconds
        while not count or time.perf_counter() < end:
            order()
            count += 1
        emitted[number] = count

    def consume(number: int) -> None:
        messages = queue.consumer(topic)
        connected.wait()
        for _ in messages:
            handled[number] += 1

    works = [partial(role, number) for role in (produce, consume) for number in range(WORKERS)]
    with _running(*works) as check:
        connected.wait()
        began = time.perf_counter()
        while not all(emitted) or sum(handled) < sum(emitted):
            check()
            time.sleep(SETTLE_S)
        return float(sum(emitted)) / (time.perf_counter() - began)


def _throughputs(effort: Effort, *queues: Queue) -> list[float]:
    rounds = [[_handled_per_s(one, effort.crowd_turn_s) for one in queues] for _ in range(effort.rounds)]
    return [statistics.median(rates) for rates in zip(*rounds, strict=True)]


def _tell_arrivals(queue: Queue, topic: str, arrivals: Connection) -> None:
    for _ in queue.consumer(topic):
        arrivals.send(time.monotonic())


def _arrival(effort: Effort, queue: Queue, store: str) -> Figure:
    """Measure from the call of a commit until a waiting consumer has the message."""
    topic, (arrivals, sender) = "arrivals", FORK.Pipe(duplex=False)
    queue.create(topic)
    order, commits_s, arrivals_s = queue.producer(topic), list[float](), list[float]()
    with _running(partial(_tell_arrivals, queue, topic, sender)) as check:
        end = time.monotonic() + effort.rounds * effort.turn_s
        while not commits_s or time.monotonic() < end:
            time.sleep(SETTLE_S)
            began = time.monotonic()
            order()
            commits_s.append(time.monotonic() - began)
            while not arrivals.poll(1):
                check()
            arrivals_s.append(arrivals.recv() - began)
    own, peer = (1e6 * statistics.median(times) for times in (arrivals_s, commits_s))
    title = f"from a commit to a waiting consumer, on {store}"
    return Figure(title, "us", own, "the commit", peer, at_most=2)


def _postgres_options(url: str) -> tuple[str, ...]:
    return "--storage=postgres", f"--postgres-url={url}", "--create"


def queue_postgres(rig: Rig) -> list[Figure]:
    """Messages on PostgreSQL: their throughput, and the time to a waiting consumer."""
    url = rig.enter_context(servers.postgres())
    queue = _of_aft(rig.sidecar(*_postgres_options(url)))
    own, peer = _throughputs(rig.effort, queue, _table(url))
    title = f"messages on PostgreSQL, {WORKERS} consumers"
    return [
        Figure(title, RATE, own, "a table with `SKIP LOCKED`, by psycopg", peer, at_least=0.7),
        _arrival(rig.effort, queue, "PostgreSQL"),
    ]


def _log_bytes(url: str, queue: Queue, count: int) -> float:
    """Pass messages one by one, and give the bytes of the server's log for each."""
    topic = f"topic_{work.new_id()}"
    queue.create(topic)
    order, messages = queue.producer(topic), queue.consumer(topic)
    with psycopg.connect(url, autocommit=True) as database:

        def pass_messages(count: int) -> int:
            for _ in range(count):
                order()
                next(messages)
            [(position,)] = database.execute("SELECT pg_current_wal_insert_lsn() - '0/0'")
            return int(position)

        # The first message makes the ready list.
        began = pass_messages(1)
        return (pass_messages(count) - began) / count


def log_postgres(rig: Rig) -> list[Figure]:
    """The bytes that PostgreSQL logs for a write with a message, and for its delivery."""
    url, count = rig.enter_context(servers.postgres()), 2000 if rig.effort == FULL else 20
    # The sidecar's background work would count for the table.
    peer = _log_bytes(url, _table(url), count)
    own = _log_bytes(url, _of_aft(rig.sidecar(*_postgres_options(url))), count)
    title = "bytes of log for each message, on PostgreSQL"
    return [Figure(title, "B", own, "a table with `SKIP LOCKED`, by psycopg", peer)]


def queue_redis(rig: Rig) -> list[Figure]:
    """The same on Redis."""
    url = rig.redis()
    queue = _of_aft(rig.on_redis(url))
    own, peer = _throughputs(rig.effort, queue, _stream(url))
    title = f"messages on Redis, {WORKERS} consumers"
    return [
        Figure(title, RATE, own, "redis-py, Streams with a group", peer, at_least=0.4),
        _arrival(rig.effort, queue, "Redis"),
    ]


def _by_loop(client: aft.Client, topic: str, handle: Callable[[aft.Message], None]) -> None:
    for message in client.consume(topic, GROUP):
        handle(message)


def _by_worker(client: aft.Client, topic: str, handle: Callable[[aft.Message], None]) -> None:
    jobs = aft.Worker(client, GROUP)
    jobs.on(topic, timeout=WAIT_MAX_S)(handle)
    jobs.drain()


def _worked_off_per_s(client: aft.Client, count: int, consume: Callable[..., None]) -> float:
    """Measure one consumer alone with a backlog. Producers would hide a part of its cost."""
    topic, handled_s = f"topic_{work.new_id()}", list[float]()
    client.declare_group(topic, GROUP, shared=True)
    client.run(lambda txn: [txn.emit(topic, PAYLOAD) for _ in range(count)])
    consume(client, topic, lambda _: handled_s.append(time.perf_counter()))
    if len(handled_s) != count:
        raise RuntimeError(f"{len(handled_s)} of {count} messages were handled")
    return (count - 1) / (handled_s[-1] - handled_s[0])


def worker(rig: Rig) -> list[Figure]:
    """A thread of `aft.Worker`, beside a plain loop."""
    client, count = rig.on_redis(rig.redis()), BATCH if rig.effort == FULL else 20
    rounds = [
        [_worked_off_per_s(client, count, consume) for consume in (_by_worker, _by_loop)]
        for _ in range(rig.effort.rounds)
    ]
    own, peer = (statistics.median(rates) for rates in zip(*rounds, strict=True))
    return [Figure("messages of a worker, on Redis", RATE, own, "a plain loop", peer, at_least=0.9)]


def _pile_up(port: int, count: int) -> None:
    """Leave this many handled messages in the topic, and as many delayed ones. HTTP takes batches."""
    connection = HTTPConnection("127.0.0.1", port, timeout=WAIT_MAX_S)

    def take(*steps: object) -> Any:
        body = json.dumps({"encoding": "text", "steps": steps})
        connection.request("POST", "/v1/transact", body, {"Content-Type": "application/json"})
        reply = json.load(connection.getresponse())
        if "code" in reply:
            raise RuntimeError(f"the sidecar has refused a batch: {reply}")
        return reply["results"]

    emit = {"topic": "pile", "text": "old"}
    with contextlib.closing(connection):
        for _ in range(count // BATCH):
            take(*[{"emit": {**emit, "delay_ms": 86_400_000}}] * BATCH)
            ids = [result["message_id"] for result in take(*[{"emit": emit}] * BATCH)]
            take({"receive": {"topic": "pile", "group": GROUP, "acknowledge": ids}})


def _poll(client: aft.Client) -> None:
    if list(client.consume("pile", GROUP)):
        raise RuntimeError("a handled or delayed message has come")


def _pass_message(client: aft.Client, messages: Iterator[aft.Message]) -> None:
    _order(client, "pile")
    next(messages)


def _behind_a_pile(rig: Rig, store: str, full: tuple[str, ...], empty: tuple[str, ...]) -> list[Figure]:
    """``full`` and ``empty`` are the options for two stores of one kind."""
    port, count = servers.free_port(), 1_000_000 if rig.effort == FULL else BATCH
    clients = [rig.sidecar(*full, f"--http=127.0.0.1:{port}"), rig.sidecar(*empty)]
    for client in clients:
        client.declare_group("pile", GROUP)
        # The handled messages stay in the store for this group.
        client.declare_group("pile", "absent")
    _pile_up(port, count)
    polls = medians_us(rig.effort, *(partial(_poll, client) for client in clients))
    loops = [client.consume("pile", GROUP, wait=WAIT_MAX_S) for client in clients]
    for loop in loops:
        rig.callback(loop.close)
    messages = medians_us(rig.effort, *map(partial, [_pass_message] * 2, clients, loops))
    where = f"behind {count:,} handled and delayed ones, on {store}"
    return [
        Figure(f"{what} {where}", "us", own, "in an empty store", peer, at_most=1.5)
        for what, (own, peer) in (("a poll for messages", polls), ("a message", messages))
    ]


def pile_postgres(rig: Rig) -> list[Figure]:
    """An empty poll and a message on PostgreSQL, behind a million handled and delayed messages."""
    url = rig.enter_context(servers.postgres())
    with psycopg.connect(url, autocommit=True) as database:
        database.execute("CREATE DATABASE empty")
    other = url.rpartition("/")[0] + "/empty"
    return _behind_a_pile(rig, "PostgreSQL", _postgres_options(url), _postgres_options(other))


def pile_redis(rig: Rig) -> list[Figure]:
    """The same on Redis."""
    full, empty = (("--storage=redis", f"--redis-url={rig.redis()}") for _ in range(2))
    return _behind_a_pile(rig, "Redis", full, empty)
