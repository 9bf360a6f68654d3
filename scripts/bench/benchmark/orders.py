"""The rows for slow chains that all want the same two counters."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

import aft
import psycopg
from redis import Redis

from benchmark import servers, work
from benchmark.figure import RATE, Figure
from benchmark.rig import Rig

CHAINS = 8
PRICE = 30
STOCK = 1_000_000
READ_EACH_S = 0.02
SAGA = "a saga"


class Shop(Protocol):
    """An order takes from the stock, charges, and confirms. The platform's hops lie in between."""

    def order(self, product: str, hop: Callable[[], None]) -> int:
        """Place an order. Returns how often its first function has run."""

    def counters(self, product: str) -> Sequence[int]:
        """Read the stock and the revenue at one moment."""


def _keys(product: str) -> list[str]:
    return [f"stock/{product}", f"revenue/{product}"]


@dataclass
class _Chain:
    client: aft.Client

    def order(self, product: str, hop: Callable[[], None]) -> int:
        order, runs = work.new_id(), 1
        while True:
            try:
                self._try_order(order, product, hop)
            except aft.Conflict:
                runs += 1
            else:
                return runs

    def _try_order(self, order: str, product: str, hop: Callable[[], None]) -> None:
        stock, revenue = _keys(product)
        with self.client.step(id=order, name="reserve") as txn:
            txn.add(stock, -1, at_least=0)
        hop()
        with self.client.step(str(txn.token), name="charge") as txn:
            txn.add(revenue, PRICE)
        hop()
        self.client.finish(str(txn.token), lambda last: last.put(f"order/{order}", b"1"))

    def counters(self, product: str) -> Sequence[int]:
        found = self.client.get_many(_keys(product))
        return [int(found[key] or 0) for key in _keys(product)]


@dataclass
class _Saga:
    """Each function commits alone. No order fails here, so none needs a compensation."""

    add: Callable[[str, int], object]
    read: Callable[[list[str]], Any]

    def order(self, product: str, hop: Callable[[], None]) -> int:
        stock, revenue = _keys(product)
        self.add(stock, -1)
        hop()
        self.add(revenue, PRICE)
        hop()
        self.add(f"order/{work.new_id()}", 1)
        return 1

    def counters(self, product: str) -> Sequence[int]:
        return [int(value or 0) for value in self.read(_keys(product))]


@dataclass(frozen=True)
class _Sales:
    per_s: float
    runs_per_order: float
    #: The share of reads whose revenue does not match their stock.
    half_orders_percent: float


def _sell(rig: Rig, shops: Sequence[Shop], products: Sequence[str]) -> _Sales:
    """Each shop but the first sells its product. The first one reads meanwhile."""
    reader, *sellers = shops
    orders_each = 2 * rig.effort.rounds
    chain_s = 1 if rig.effort.rounds > 1 else 0.05

    def sell(number: int) -> tuple[int, float]:
        # Customers do not come in step.
        time.sleep(chain_s * number / CHAINS)
        hop = partial(time.sleep, chain_s / 2)
        began = time.perf_counter()
        runs = sum(sellers[number].order(products[number], hop) for _ in range(orders_each))
        return runs, orders_each / (time.perf_counter() - began)

    with ThreadPoolExecutor(CHAINS) as pool:
        selling = [pool.submit(sell, number) for number in range(CHAINS)]
        reads = [reader.counters(products[0])]
        while wait(selling, READ_EACH_S).not_done:
            reads.append(reader.counters(products[0]))
    runs, rates = zip(*(seller.result() for seller in selling), strict=True)
    sold = orders_each * products.count(products[0])
    if (found := list(reader.counters(products[0]))) != [STOCK - sold, sold * PRICE]:
        raise RuntimeError(f"after {sold} orders, the stock and the revenue are {found}")
    halves = sum((STOCK - stock) * PRICE != revenue for stock, revenue in reads)
    return _Sales(sum(rates), sum(runs) / (CHAINS * orders_each), 100 * halves / len(reads))


def _figures(rig: Rig, store: str, url: str, connect_saga: Callable[[], _Saga]) -> list[Figure]:
    start = partial(aft.start, url, program=rig.program, flags=["--log=error"], deadline=60)
    chains = [_Chain(rig.enter_context(start())) for _ in range(1 + CHAINS)]
    sagas = [connect_saga() for _ in chains]
    popular = ["lamp"] * CHAINS
    various = [f"chair{number}" for number in range(CHAINS)]
    chains[0].client.put_many({f"stock/{product}": b"%d" % STOCK for product in popular + various})
    sagas[0].add("stock/lamp", STOCK)
    separate = _sell(rig, chains, various)
    shared = _sell(rig, chains, popular)
    saga = _sell(rig, sagas, popular)
    title = f"{CHAINS} chains on two counters, {store}"
    halves = f"{title}: reads that see half an order"
    return [
        Figure(title, RATE, shared.per_s, SAGA, saga.per_s),
        Figure(
            f"{title}: cost of sharing",
            RATE,
            shared.per_s,
            "separate counters",
            separate.per_s,
            at_least=0.8,
        ),
        Figure(f"{title}: runs of an order", "", shared.runs_per_order, at_most=1),
        Figure(halves, "%", shared.half_orders_percent, SAGA, saga.half_orders_percent, at_most=0),
    ]


def orders_redis(rig: Rig) -> list[Figure]:
    """Eight chains of one second add to two counters, each through a child, beside a saga."""
    url = rig.redis()
    redis = Redis.from_url(url)
    return _figures(rig, "Redis", url, lambda: _Saga(redis.incrby, redis.mget))


def orders_postgres(rig: Rig) -> list[Figure]:
    """The same on PostgreSQL."""
    url = rig.enter_context(servers.postgres())
    add = (
        "INSERT INTO sums VALUES (%s, %s) ON CONFLICT (key) DO UPDATE SET sum = sums.sum + excluded.sum"
    )
    read = "SELECT (SELECT sum FROM sums WHERE key = %s), (SELECT sum FROM sums WHERE key = %s)"

    def connect_saga() -> _Saga:
        database = rig.enter_context(psycopg.connect(url, autocommit=True))
        database.execute("CREATE TABLE IF NOT EXISTS sums (key text PRIMARY KEY, sum bigint)")
        return _Saga(
            lambda key, amount: database.execute(add, (key, amount)),
            lambda keys: database.execute(read, keys).fetchone(),
        )

    return _figures(rig, "PostgreSQL", url, connect_saga)
