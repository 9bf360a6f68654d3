"""The rows for transactions on a store that is 0.5 ms away."""

from __future__ import annotations

import random
import statistics
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import aft
import psycopg

from benchmark import on_disk, on_redis, work
from benchmark.distant import KINDS, Distant
from benchmark.figure import Figure
from benchmark.rig import Rig
from benchmark.timing import PROCESSES, Work, medians_us

PAGE = 20
BALANCES = dict.fromkeys(work.ACCOUNTS, b"0")


def _filled(store: Distant, values: Mapping[str, bytes]) -> list[aft.Client]:
    clients = [store.client(kind) for kind in KINDS]
    for client in clients:
        for key, value in values.items() if store.rig.effort.rounds > 1 else ():
            client.put(key, value)
    return clients


def _figures(
    store: Distant, titles: tuple[str, str], times: Sequence[float], aims: Sequence[float | None]
) -> list[Figure]:
    """``times`` are those of each kind of sidecar, and then that of the peer."""
    (what, peer_title), (*own, peer) = titles, times
    return [
        Figure(store.title(what, kind), "us", time_us, peer_title, peer, at_most=aim)
        for kind, time_us, aim in zip(KINDS, own, aims, strict=True)
    ]


def _turns(
    rig: Rig, clients: list[aft.Client], own: Callable[[aft.Client], object], peer: Work
) -> list[float]:
    return medians_us(rig.effort, *(partial(own, client) for client in clients), peer)


def distant_redis(rig: Rig) -> list[Figure]:
    """A transfer, batches and a chain, through `aft.start` and a daemon, with Redis 0.5 ms away."""
    store, keys = Distant(rig, "Redis"), work.popular_keys()
    values, redis = dict.fromkeys(work.KEYS, work.VALUE), store.redis()
    clients = _filled(store, BALANCES | values)
    for key, value in values.items():
        redis.set(key, value)
    transfers = _turns(rig, clients, work.transfer_once, partial(on_redis.watched_transfer, redis))
    in_batches = partial(work.paper_in_batches, keys=keys)
    pipelines = partial(on_redis.pipelined_commands, redis, keys)
    batches = _turns(rig, clients, in_batches, pipelines)
    seconds = [store.client(kind) for kind in KINDS]
    pairs = zip(clients, seconds, strict=True)
    chains = [partial(work.paper_as_chain, here, there, keys) for here, there in pairs]
    chained, plain = medians_us(rig.effort, *chains, pipelines), "pipelines, no guarantees"
    return [
        *_figures(store, ("transfer under an id", "`WATCH` and `MULTI`"), transfers, (1.4, 1.0)),
        *_figures(store, ("the paper's batches", plain), batches, (2.1, 1.0)),
        *_figures(store, ("the same as a chain over two sidecars", plain), chained, (None, None)),
    ]


def _pipelined_transfer(database: psycopg.Connection[Any]) -> None:
    """Takes two round trips."""
    payer, payee = work.two_accounts()
    query = "SELECT name, balance FROM accounts WHERE name IN (%s, %s) ORDER BY name FOR UPDATE"
    update = "UPDATE accounts SET balance = CASE name WHEN %s THEN %s ELSE %s END WHERE name IN (%s, %s)"
    with database.pipeline():
        database.execute("BEGIN")
        database.execute("INSERT INTO done (id) VALUES (%s)", (work.new_id(),))
        rows = database.execute(query, (payer, payee))
    balances = dict(rows.fetchall())
    with database.pipeline():
        database.execute(update, (payer, balances[payer] - 1, balances[payee] + 1, payer, payee))
        database.execute("COMMIT")


def _in_threads_us(works: Sequence[Work], seconds: float) -> float:
    """The time for each call, while each work has a thread."""

    def count_calls(one: Work) -> int:
        calls = 0
        while not calls or time.perf_counter() < began + seconds:
            one()
            calls += 1
        return calls

    with ThreadPoolExecutor(len(works)) as pool:
        began = time.perf_counter()
        calls = sum(pool.map(count_calls, works))
    return 1e6 * (time.perf_counter() - began) / calls


def _threaded_transfers(store: Distant, clients: list[aft.Client]) -> list[float]:
    crowds: list[list[Work]] = [[partial(work.transfer_once, one)] * PROCESSES for one in clients]
    crowds.append([partial(_pipelined_transfer, store.sql()) for _ in range(PROCESSES)])
    effort = store.rig.effort
    rounds = [[_in_threads_us(one, effort.crowd_turn_s) for one in crowds] for _ in range(effort.rounds)]
    return [statistics.median(times) for times in zip(*rounds, strict=True)]


def _any_prefix() -> str:
    return f"account/{random.randrange(1, 10)}"


def distant_postgres(rig: Rig) -> list[Figure]:
    """Transfers, a get and a page in the same way, with PostgreSQL 0.5 ms away."""
    store = Distant(rig, "PostgreSQL")
    clients, database = _filled(store, BALANCES), store.sql()
    database.execute(f"{on_disk.TABLE}; CREATE TABLE done (id text PRIMARY KEY)")
    database.execute("INSERT INTO accounts (name) SELECT unnest(%s::text[])", (work.ACCOUNTS,))
    one = "SELECT balance FROM accounts WHERE name = %s"
    some = f"SELECT name, balance FROM accounts WHERE name >= %s ORDER BY name LIMIT {PAGE}"
    transfers = _turns(rig, clients, work.transfer_once, partial(_pipelined_transfer, database))
    gets = _turns(
        rig,
        clients,
        lambda client: client.get(random.choice(work.ACCOUNTS)),
        lambda: database.execute(one, (random.choice(work.ACCOUNTS),)).fetchone(),
    )
    pages = _turns(
        rig,
        clients,
        lambda client: list(client.items(_any_prefix(), limit=PAGE)),
        lambda: database.execute(some, (_any_prefix(),)).fetchall(),
    )
    threaded, sql = _threaded_transfers(store, clients), "SQL, by psycopg"
    return [
        *_figures(store, ("transfer under an id", sql), transfers, (1.9, 1.4)),
        *_figures(store, (f"the same from {PROCESSES} threads", sql), threaded, (1.8, 1.2)),
        *_figures(store, ("one get", sql), gets, (1.6, 0.2)),
        *_figures(store, (f"{PAGE} keys with values", sql), pages, (2.0, 1.7)),
    ]
