"""Clients with default settings get no error from a rolling restart, and each call takes effect once.

With `-s`, the tests print the longest call of each restart.
"""

from __future__ import annotations

import contextlib
import functools
import os
import shutil
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import aft
import pytest

from daemon import BINARY, Daemon, until
from redis_server import Redis
from restarts import PATIENCE_S, WAYS, Call, Load, Site, assert_took_effect_once, mark, sites_on

#: Number of further restarts without a long transaction. Each can catch a request on its way.
QUICK_RESTARTS = int(os.environ.get("AFT_TEST_RESTARTS", "1"))
LONG_TRANSACTION_S = 4.0
SLOW_START_S = 3.0


@contextlib.contextmanager
def open_transactions(site: Site) -> Iterator[threading.Event]:
    """Hold a transaction open on each way, until the event is set. Then each must take effect once."""
    gate, calls = threading.Event(), [Call() for _ in WAYS]

    def hold(call: Call, txn: aft.Transaction) -> None:
        mark(txn, call)
        gate.wait(PATIENCE_S)

    def run(way: str, call: Call) -> None:
        with site.client(way) as client:
            client.run(functools.partial(hold, call))

    with ThreadPoolExecutor(len(WAYS)) as pool:
        runs = pool.map(run, WAYS, calls)
        try:
            until(lambda: all(call.keys for call in calls), PATIENCE_S)
            yield gate
        finally:
            gate.set()
        list(runs)
    assert_took_effect_once(site, calls)


def quick(site: Site) -> None:
    site.restart()


def with_a_long_transaction(site: Site) -> None:
    with open_transactions(site) as gate:
        threading.Timer(LONG_TRANSACTION_S, gate.set).start()
        site.restart()


def with_a_transaction_beyond_the_drain_and_a_slow_start(site: Site) -> None:
    with open_transactions(site) as gate:
        assert site.daemon.terminate(PATIENCE_S) == 0
        gate.set()
        threading.Event().wait(SLOW_START_S)
        site.start()


def restart_in_turn(sites: list[Site]) -> None:
    restarts = [with_a_long_transaction, with_a_transaction_beyond_the_drain_and_a_slow_start]
    with Load(sites) as load:
        load.take_stall()
        for number, restart in enumerate([*restarts, *[quick] * QUICK_RESTARTS]):
            began = time.monotonic()
            restart(sites[number % len(sites)])
            took_s = time.monotonic() - began
            load.wait_for_progress()
            sys.stdout.write(f"{restart.__name__}: {took_s:.1f} s, {load.take_stall()}\n")
    sys.stdout.write(f"{sum(map(len, load.calls.values()))} calls of {len(load.calls)} workers\n")


def test_on_the_embedded_store(launch: Callable[..., Daemon]) -> None:
    restart_in_turn([Site(launch, "embedded")])


@pytest.mark.skipif(shutil.which("redis-server") is None, reason="redis-server is not installed")
def test_on_two_nodes_with_redis(launch: Callable[..., Daemon], place: Path) -> None:
    redis = Redis(place).start()
    try:
        restart_in_turn(sites_on(redis, launch, [BINARY] * 2))
    finally:
        redis.kill()
