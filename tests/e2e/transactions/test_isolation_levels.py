"""Isolation levels on real sidecars: fixed schedules, and contention while one sidecar is killed."""

from __future__ import annotations

import contextlib
import itertools
import random
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import aft
import pytest

import hermitage
from anna import EXTERNAL, Server, storage
from daemon import Daemon, until
from ministack import CREDENTIALS, DynamoDb
from ports import free_offset
from postgres_server import Postgres
from redis_server import Redis

NODES = 3
ACCOUNTS = [f"account/{number:02}" for number in range(20)]
TRANSFERS = 30
INCREMENTS = 40
KILLS = 3
WORKERS = 16
FAILED = (aft.OutcomeUnknown, aft.SidecarUnavailable, aft.RetryableError)


class Sidecars:
    """Sidecars on one store. The last one is killed while the others work."""

    def __init__(self, store: Sequence[str], start: Callable[..., Daemon], nodes: int) -> None:
        ports = [free_offset() for _ in range(nodes)]

        def launch(number: int) -> Daemon:
            peers = ",".join(f"127.0.0.1:{port}" for port in ports if port != ports[number])
            cluster = ["--port-offset", ports[number], "--peer", peers] if peers else []
            return start(*store, *cluster, name=f"node-{number}")

        self._launch = launch
        self.daemons = [launch(number) for number in range(nodes)]
        self.clients = [aft.Client(self.daemons[number % nodes].ipc) for number in range(NODES)]

    def work(self, jobs: Sequence[Callable[[], None]]) -> None:
        """Run the jobs at once, and kill the last sidecar meanwhile."""
        done = threading.Semaphore(0)

        def run(job: Callable[[], None]) -> None:
            try:
                job()
            finally:
                done.release()

        with ThreadPoolExecutor(WORKERS) as pool:
            running = [pool.submit(run, job) for job in jobs]
            for _ in range(KILLS):
                for _ in range(len(jobs) // (KILLS + 1)):
                    assert done.acquire(timeout=60)
                self.daemons[-1].kill()
                self.daemons[-1] = self._launch(len(self.daemons) - 1)
            for job in running:
                job.result(120)

    def close(self) -> None:
        for client in self.clients:
            client.close()


@pytest.fixture
def nodes() -> int:
    """The number of sidecars on a shared store."""
    return NODES


@pytest.fixture
def on_embedded(start: Callable[..., Daemon]) -> Iterator[Sidecars]:
    with contextlib.closing(Sidecars([], start, nodes=1)) as made:
        yield made


def on_server(
    redis: Redis, start: Callable[..., Daemon], nodes: int, *options: str
) -> Iterator[Sidecars]:
    try:
        store = ["--storage", "redis", "--redis-url", redis.url, *options]
        with contextlib.closing(Sidecars(store, start, nodes)) as made:
            yield made
    finally:
        redis.kill()


@pytest.fixture
def on_redis(start: Callable[..., Daemon], place: Path, nodes: int) -> Iterator[Sidecars]:
    yield from on_server(Redis(place).start(), start, nodes)


@pytest.fixture
def on_redis_cluster(start: Callable[..., Daemon], place: Path, nodes: int) -> Iterator[Sidecars]:
    yield from on_server(Redis(place).start_cluster(), start, nodes)


@pytest.fixture
def on_postgres(start: Callable[..., Daemon], nodes: int) -> Iterator[Sidecars]:
    postgres = Postgres()
    try:
        postgres.start()
        made = Sidecars(
            ["--storage", "postgres", "--postgres-url", postgres.url, "--create"], start, nodes
        )
        yield made
        made.close()
    finally:
        postgres.close()


@pytest.fixture
def on_dynamodb(
    start: Callable[..., Daemon], place: Path, monkeypatch: pytest.MonkeyPatch, nodes: int
) -> Iterator[Sidecars]:
    for name, value in CREDENTIALS.items():
        monkeypatch.setenv(name, value)
    server = DynamoDb(place / "server")
    try:
        server.choice = ()
        made = Sidecars(server.options, start, nodes)
        yield made
        made.close()
    finally:
        server.kill()


@pytest.fixture
def on_anna(start: Callable[..., Daemon], nodes: int) -> Iterator[Sidecars]:
    if EXTERNAL:
        pytest.skip("the store would keep its isolation levels")
    server = Server()
    try:
        with contextlib.closing(Sidecars(storage(server, "--anna-isolation"), start, nodes)) as made:
            yield made
    finally:
        server.kill()


@pytest.mark.parametrize(
    ("store", "nodes"),
    [
        ("on_embedded", 1),
        ("on_anna", 2),
        *itertools.product(["on_redis", "on_redis_cluster", "on_postgres", "on_dynamodb"], [1, 2]),
    ],
)
def test_each_level_allows_exactly_its_anomalies(store, nodes, request):
    clients = request.getfixturevalue(store).clients[:nodes]
    guards_ranges = store not in ("on_redis_cluster", "on_dynamodb", "on_anna")
    schedules = hermitage.SCHEDULES

    def levels_that_allow(schedule):
        tables = (hermitage.Table(clients, level, guards_ranges) for level in hermitage.LEVELS)
        return tuple(table.level for table in tables if schedule(table))

    found = {name: levels_that_allow(schedule) for name, (schedule, _) in schedules.items()}
    wrong = [f"{name} at {found[name]}" for name, (_, at) in schedules.items() if found[name] != at]
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("counters", [1, 10])
@pytest.mark.parametrize(
    "store", ["on_embedded", "on_redis", "on_redis_cluster", "on_postgres", "on_dynamodb", "on_anna"]
)
def test_no_increment_of_a_contended_counter_is_lost(
    store: str, counters: int, request: pytest.FixtureRequest
) -> None:
    sidecars: Sidecars = request.getfixturevalue(store)
    sums: dict[str, list[int]] = {f"count/{number}": [] for number in range(counters)}

    def increment(number: int) -> None:
        client, key = sidecars.clients[number % NODES], f"count/{number % counters}"
        while True:
            with contextlib.suppress(*FAILED):
                sums[key].append(client.increment(key, id=f"event-{number}"))
                return

    sidecars.work([partial(increment, number) for number in range(INCREMENTS)])
    each = INCREMENTS // counters
    for key, found in sums.items():
        assert sorted(found) == list(range(1, each + 1))
        # A sidecar may hear of the last increment a moment later. An update does not rely on that.
        assert sidecars.clients[0].increment(key, by=0) == each


@pytest.mark.parametrize("store", ["on_embedded", "on_redis", "on_postgres"])
def test_a_serializable_bank_always_has_the_same_total(
    store: str, request: pytest.FixtureRequest
) -> None:
    sidecars: Sidecars = request.getfixturevalue(store)
    first = sidecars.clients[0]
    first.put_many(dict.fromkeys(ACCOUNTS, b"100"))
    for client in sidecars.clients:
        # Without the accounts, the function itself would fail, and not only its commit.
        until(lambda client=client: list(client.scan("account/")) == ACCOUNTS)  # type: ignore[misc]
    totals: list[int] = []

    def transfer(txn: aft.Transaction, seed: int) -> int:
        source, target = random.Random(seed).sample(ACCOUNTS, 2)
        balances = {key: int(value) for key, value in txn.scan("account/", values=True)}
        txn.put(source, str(balances[source] - 1).encode())
        txn.put(target, str(balances[target] + 1).encode())
        return sum(balances.values())

    def pay(client: aft.Client, seed: int) -> None:
        run = partial(transfer, seed=seed)
        while True:
            with contextlib.suppress(*FAILED):
                total = client.run(run, id=f"transfer-{seed}", isolation="serializable").value
                assert total is not None
                totals.append(total)
                return

    seeds = range(TRANSFERS)
    sidecars.work([partial(pay, sidecars.clients[seed % NODES], seed) for seed in seeds])
    assert totals == [100 * len(ACCOUNTS)] * TRANSFERS
    expected = dict.fromkeys(ACCOUNTS, 100)
    for seed in seeds:
        source, target = random.Random(seed).sample(ACCOUNTS, 2)
        expected[source] -= 1
        expected[target] += 1

    def balances(txn: aft.Transaction) -> dict[str, int]:
        return {key: int(value) for key, value in txn.scan("account/", values=True)}

    assert first.run(balances, isolation="serializable").value == expected
