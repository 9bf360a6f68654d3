"""An application that runs for long needs no more of anything than it did early on."""

from __future__ import annotations

import asyncio
import os
import statistics
import time
import uuid
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from aft_cloudburst import AsyncClient

import cloudburst_stores
from anna import cpu_seconds
from cloudburst_cluster import PATIENCE_S, Installation, running

pytestmark = cloudburst_stores.in_one_run
CALLS = int(os.environ.get("AFT_TEST_CALLS", "300000"))
#: The rate is fixed, because the store keeps each future and each id for a fixed time.
RATE = int(os.environ.get("AFT_TEST_RATE", "500"))
SECONDS_MAX = 2 * CALLS // RATE
CALLERS, ACCOUNTS = 50, 1000
SAMPLE_S = 5
GROWTH_MAX = 1.2
PER_CALL, OF_CLIENTS = "ms of processor time per call", "ms of the callers' processor time per call"
LIVE_DATA, PER_SECOND = "bytes of live data", "calls per second"
#: The outcome and the result of an id stay for 100 s, and all other garbage for less.
LIFETIMES = (
    "--txn-lifetime=5s",
    "--txn-timeout=4s",
    "--clock-bound=2s",
    "--retry-window=50s",
    "--result-lifetime=100s",
)
FUTURE_LIFETIME = ("--future-lifetime", "30")


class Callers:
    """Half of their calls have a future and an id. The others get a direct response."""

    def __init__(self, scheduler, dag, calls, rate):
        self.scheduler, self.dag, self.wanted, self.rate = scheduler, dag, calls, rate
        self.calls = 0

    async def run(self):
        end = time.monotonic() + SECONDS_MAX
        async with AsyncClient(self.scheduler, timeout=PATIENCE_S) as client:
            await asyncio.gather(*(self._keep_calling(client, number, end) for number in range(CALLERS)))

    async def _keep_calling(self, client, number, end):
        due = time.monotonic()
        for turn in range(self.wanted // CALLERS):
            # After a stall, a burst would distort the live data.
            due = max(due + CALLERS / self.rate, time.monotonic() - 1)
            if due > end:
                return
            await asyncio.sleep(due - time.monotonic())
            result = await self._call(client, (turn * CALLERS + number) % ACCOUNTS, is_direct=turn % 2)
            assert isinstance(result, dict), result
            self.calls += 1

    async def _call(self, client, account, is_direct):
        steps = {"a": [["count", f"account {account}"]], "b": []}
        arguments = {self.dag.function(letter): [{"steps": steps[letter]}] for letter in steps}
        if is_direct:
            return await client.call_dag(self.dag.name, arguments, True)
        future = await client.call_dag(self.dag.name, arguments, client_id=uuid.uuid4().hex)
        return await future.get()


def processes_of(cloudburst):
    pids = {f"sidecar {node.name}": node.daemon.process.pid for node in cloudburst.nodes}
    pids["scheduler"] = cloudburst.scheduler().pid
    for number, executor in enumerate(cloudburst.executors()):
        pids[f"executor {number}"] = executor.pid
    return pids


def levels_of(cloudburst, pids):
    levels = {LIVE_DATA: cloudburst.other_store.live_bytes()}
    # A successful call writes no log line.
    levels["bytes of logs"] = len(cloudburst.logs() + cloudburst.logs("scheduler"))
    for name, pid in pids.items():
        pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
        levels[f"MiB of {name}"] = pages * os.sysconf("SC_PAGE_SIZE") / 2**20
        levels[f"files of {name}"] = len(list(Path(f"/proc/{pid}/fd").iterdir()))
    return levels


def watch(cloudburst, callers, run):
    """Give a series of samples for each figure."""
    pids, series = processes_of(cloudburst), defaultdict(list)
    calls, seconds = 0, {PER_CALL: 0.0, OF_CLIENTS: 0.0}
    now = time.monotonic()
    while not run.done():
        time.sleep(SAMPLE_S)
        for name, level in levels_of(cloudburst, pids).items():
            series[name].append(level)
        calls_before, before, then = calls, seconds, now
        calls, now = callers.calls, time.monotonic()
        series[PER_SECOND].append((calls - calls_before) / (now - then))
        seconds = {
            PER_CALL: sum(map(cpu_seconds, pids.values())) + cloudburst.other_store.cpu_seconds(),
            OF_CLIENTS: time.process_time(),
        }
        for name, total in seconds.items():
            series[name].append(1000 * (total - before[name]) / max(1, calls - calls_before))
    return series


def second_and_last_fifth(samples):
    fifth = len(samples) // 5
    return statistics.median(samples[fifth : 2 * fifth]), statistics.median(samples[-fifth:])


def growing_figures(request, kind, of_scheduler, calls, rate):
    with running(
        Installation(), store=kind, of_sidecars=LIFETIMES, of_scheduler=of_scheduler
    ) as cloudburst:
        callers = Callers(cloudburst.ip, cloudburst.dag("ab"), calls, rate)
        began = time.monotonic()
        with ThreadPoolExecutor(1) as pool:
            run = pool.submit(asyncio.run, callers.run())
            series = watch(cloudburst, callers, run)
        run.result()
        seconds = time.monotonic() - began
        calls = callers.calls
        assert sum(cloudburst.result(f"account {number}") for number in range(ACCOUNTS)) == calls

    figures = {name: second_and_last_fifth(samples) for name, samples in series.items()}
    # The report in target/logs has these also if the test passes.
    request.node.user_properties += [("calls", calls), ("seconds", round(seconds)), *figures.items()]
    # The clients do the same for each call. If they need more time, the machine has become slower.
    (early, late), (clients_early, clients_late) = figures[PER_CALL], figures.pop(OF_CLIENTS)
    figures[PER_CALL] = early, late / max(1, clients_late / clients_early)
    # A slow machine does not reach RATE. If it speeds up, the store has more unexpired calls.
    (early, late), (rate_early, rate_late) = figures[LIVE_DATA], figures.pop(PER_SECOND)
    figures[LIVE_DATA] = early, late / max(1, rate_late / rate_early)
    return {name: pair for name, pair in figures.items() if pair[1] > GROWTH_MAX * pair[0]}


@pytest.mark.own_network
@pytest.mark.timeout(SECONDS_MAX + 600)
@pytest.mark.parametrize("kind", cloudburst_stores.OTHERS)
def test_data_memory_files_and_processor_time_stay_level(kind, request):
    assert growing_figures(request, kind, FUTURE_LIFETIME, CALLS, RATE) == {}


@pytest.mark.own_network
@pytest.mark.timeout(SECONDS_MAX + 600)
def test_futures_that_never_expire_count_as_a_leak(request):
    assert LIVE_DATA in growing_figures(request, "redis", (), calls=50_000, rate=100)
