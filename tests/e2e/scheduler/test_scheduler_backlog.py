"""A backlog survives the death of all processes and a restore, and costs Anna a few keys a call."""

from __future__ import annotations

import asyncio
import functools
import itertools
import os
import subprocess
import time
from collections import defaultdict

import pytest
from aft_cloudburst import AsyncClient

import cloudburst_stores
from cloudburst_cluster import PATIENCE_S
from daemon import BINARY, until
from redis_server import Redis
from scheduler_rig import orders, sites
from scheduler_rig.cluster import running
from scheduler_rig.orders import RECORDS, WORK, Order, occupied

CALLS = int(os.environ.get("AFT_TEST_BACKLOG", "100000"))
#: So many that few calls conflict.
COUNTERS = 1000
SUBMITTERS, FUTURES_PER_READ = 256, 1000
SECONDS_MAX = 30 * 60
#: A deleted key becomes garbage after 14 s.
SHORT_GARBAGE = "--txn-lifetime=10s", "--clock-bound=2s"


def counter_of(number):
    return f"counter {number % COUNTERS}"


async def submit_counts(cluster, calls, hold):
    """Return the id of each call."""
    futures = [""] * calls

    async def submit(client, first):
        for number in range(first, calls, SUBMITTERS):
            arguments = {WORK: [counter_of(number), str(hold)]}
            futures[number] = (await client.call_dag(WORK, arguments)).id

    async with AsyncClient(cluster.scheduler_ips, timeout=PATIENCE_S) as client:
        await asyncio.gather(*(submit(client, first) for first in range(SUBMITTERS)))
    return futures


def unfinished(client):
    return sum(dag["waiting"] + dag["running"] for dag in client.calls()["dags"])


def wait_slowly(condition):
    """These conditions take a look at all calls or keys."""
    until(lambda: condition() or time.sleep(2), SECONDS_MAX)


def check_counts(client, futures):
    """Each call has returned another value of its counter, and no counter has gone further."""
    totals = defaultdict(list)
    for first in range(0, len(futures), FUTURES_PER_READ):
        part = futures[first : first + FUTURES_PER_READ]
        client.future(part[-1]).get(SECONDS_MAX)
        results = client.get_objects(part)
        for number, future in enumerate(part, first):
            totals[counter_of(number)].append(results.get(future) or client.future(future).get())
    for counter, results in totals.items():
        assert sorted(results) == list(range(1, len(results) + 1)), counter
    assert client.get_objects(totals) == {counter: len(results) for counter, results in totals.items()}


def versions_of_records(server):
    """How many keys or rows of the store's own belong to records."""
    if isinstance(server, Redis):
        return len(server.cli("KEYS", f"*{RECORDS}*").split())
    return int(server.sql(f"SELECT count(*) FROM aft.versions WHERE key LIKE '{RECORDS}%'::bytea"))


@pytest.mark.timeout(SECONDS_MAX)
@pytest.mark.parametrize("kind", cloudburst_stores.OTHERS)
def test_a_backlog_completes_exactly_once_after_all_processes_were_killed(kind, tmp_path, request):
    store = functools.partial(sites.other_store, kind, is_durable=True)
    hold = tmp_path / "hold"
    hold.touch()
    moments = [time.monotonic()]
    with running(store, nodes=1, of_sidecars=SHORT_GARBAGE) as cluster:
        client = cluster.own_client()
        orders.deploy(client, orders.functions.count)
        futures = asyncio.run(submit_counts(cluster, CALLS, hold))
        moments.append(time.monotonic())
        assert unfinished(client) == len(set(futures)) == CALLS
        assert versions_of_records(cluster.server) >= CALLS
        cluster.restart_everything()
        wait_slowly(lambda: unfinished(client) == CALLS)
        moments.append(time.monotonic())
        hold.unlink()
        # The second kill falls among commits.
        client.future(futures[CALLS // 3]).get(SECONDS_MAX)
        cluster.restart_everything()
        check_counts(client, futures)
        moments.append(time.monotonic())
        assert cluster.stored_keys(RECORDS) == []
        wait_slowly(lambda: versions_of_records(cluster.server) == 0)
        moments.append(time.monotonic())
    # The report in target/logs has these also if the test passes.
    seconds = [round(later - earlier) for earlier, later in itertools.pairwise(moments)]
    phases = "submit", "take up", "run", "collect"
    request.node.user_properties += zip(phases, seconds, strict=True)


def test_a_restored_store_runs_the_calls_that_were_waiting(tmp_path):
    def restored_from(export, place, cleanup):
        site, options = sites.redis(place, cleanup)
        subprocess.run([BINARY, "import", *options], input=export, check=True, capture_output=True)
        return site, options

    with running(sites.anna_server, nodes=1) as cluster:
        client = cluster.own_client()
        orders.deploy(client)
        ended = Order(tmp_path).submit(client)
        ended.check_done_once(client)
        with occupied(client, tmp_path) as holders:
            backlog = [Order(tmp_path, has_id=number % 2 == 1).submit(client) for number in range(10)]
            # The scheduler shows meanwhile that it is alive, which must not count as a change.
            command = [BINARY, "export", "--known-keys-only", *cluster.store_options]
            # On a busy machine, another commit can come late, and the command then asks to be repeated.
            tries = (subprocess.run(command, stdout=subprocess.PIPE, check=False) for _ in range(3))
            export = next(ended.stdout for ended in tries if ended.returncode == 0)
    with running(functools.partial(restored_from, export), nodes=1) as cluster:
        client = cluster.own_client()
        for order in [*holders, *backlog, ended]:
            order.check_done_once(client)
        assert len(ended.runs()) == 1


@pytest.mark.parametrize("store", [sites.anna_server, sites.anna_without_levels])
def test_a_waiting_call_shares_keys_of_anna_and_leaves_four(store, tmp_path):
    calls, hold = 1000, tmp_path / "hold"
    hold.touch()
    with running(store, nodes=1) as cluster:
        client = cluster.own_client()
        orders.deploy(client, orders.functions.count)

        def keys():
            return cluster.server.status()["keys"]

        before = keys()
        futures = [client.call_dag(WORK, {WORK: ["counter", str(hold)]}) for _ in range(calls)]
        cluster.restart_scheduler()
        wait_slowly(lambda: unfinished(client) == calls)
        assert (keys() - before) / calls < 0.1
        hold.unlink()
        for future in futures:
            future.get()
        # The fourth key comes when the collector deletes the call's record.
        until(lambda: (keys() - before) / calls > 3.9, PATIENCE_S)
        assert (keys() - before) / calls < 4.2
