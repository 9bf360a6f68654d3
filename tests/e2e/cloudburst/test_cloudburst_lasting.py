"""An application that runs for long needs no more of anything than it did early on."""

from __future__ import annotations

import os
import statistics
import time
import uuid
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import zmq

import cloudburst_stores
from anna import Reader, cpu_seconds
from cloudburst_cluster import PATIENCE_S, Installation, load, messages, running

pytestmark = cloudburst_stores.in_one_run
CALLS = int(os.environ.get("AFT_TEST_CALLS", "300000"))
SECONDS_MAX = 25 * 60
#: The rate is fixed, because the store keeps each future and each id for a fixed time.
RATE = int(os.environ.get("AFT_TEST_RATE", "300"))
CLIENTS, ACCOUNTS = 6, 1000
SAMPLE_S = 5
GROWTH_MAX = 1.2
PER_CALL, OF_CLIENTS = "ms of processor time per call", "ms of the clients' processor time per call"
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


class Client:
    """Half of its calls have a future and an id. The others get a direct response."""

    def __init__(self, cloudburst, dag, number):
        self.cloudburst, self.dag, self.number = cloudburst, dag, number
        self.calls = 0

    def run(self, end):
        with Reader(self.cloudburst.ip) as self.store:
            self.responses = self.store.context.socket(zmq.PULL)
            self.address = f"tcp://127.0.0.1:{self.responses.bind_to_random_port('tcp://127.0.0.1')}"
            self.scheduler = self.store.context.socket(zmq.REQ)
            self.scheduler.connect(f"tcp://{self.cloudburst.ip}:5005")
            self.scheduler.rcvtimeo = self.responses.rcvtimeo = 1000 * PATIENCE_S
            due = time.monotonic()
            while self.calls < CALLS / CLIENTS and time.monotonic() < end:
                # After a stall, a burst would distort the live data.
                due = max(due + CLIENTS / RATE, time.monotonic() - 1)
                time.sleep(max(0, due - time.monotonic()))
                result = self._call()
                assert isinstance(result, dict), result
                self.calls += 1

    def _call(self):
        account = f"account {(self.calls * CLIENTS + self.number) % ACCOUNTS}"
        call = self.dag.call({"a": [["count", account]]})
        if self.calls % 2:
            call.response_address = self.address
        else:
            call.client_id = uuid.uuid4().hex
        self.scheduler.send(call.SerializeToString())
        accepted = messages().GenericResponse.FromString(self.scheduler.recv())
        assert accepted.success
        if call.response_address:
            return load(self.responses.recv())
        deadline = time.monotonic() + PATIENCE_S
        while not (stored := self.store.lww(accepted.response_id)):
            assert time.monotonic() < deadline
        return load(stored.value)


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


def watch(cloudburst, clients, runs):
    """Give a series of samples for each figure."""
    pids, series = processes_of(cloudburst), defaultdict(list)
    calls, seconds = 0, {PER_CALL: 0.0, OF_CLIENTS: 0.0}
    now = time.monotonic()
    while not any(run.done() for run in runs):
        time.sleep(SAMPLE_S)
        for name, level in levels_of(cloudburst, pids).items():
            series[name].append(level)
        calls_before, before, then = calls, seconds, now
        calls, now = sum(client.calls for client in clients), time.monotonic()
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


@pytest.mark.own_network
@pytest.mark.timeout(SECONDS_MAX + 600)
@pytest.mark.parametrize("kind", cloudburst_stores.OTHERS)
def test_data_memory_files_and_processor_time_stay_level(kind, request):
    options = {"of_sidecars": LIFETIMES, "of_scheduler": FUTURE_LIFETIME}
    with running(Installation(), store=kind, **options) as cloudburst:
        dag = cloudburst.dag("ab")
        clients = [Client(cloudburst, dag, number) for number in range(CLIENTS)]
        began = time.monotonic()
        with ThreadPoolExecutor(CLIENTS) as pool:
            runs = [pool.submit(client.run, began + SECONDS_MAX) for client in clients]
            series = watch(cloudburst, clients, runs)
        for run in runs:
            run.result()
        seconds = time.monotonic() - began
        calls = sum(client.calls for client in clients)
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
    assert {name: pair for name, pair in figures.items() if pair[1] > GROWTH_MAX * pair[0]} == {}
