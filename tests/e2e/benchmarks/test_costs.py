"""How many instructions and system calls a sidecar needs for the transactions of docs/performance.md.

All threads count. Upkeep runs by the clock, so one of several turns must be cheap enough. The
turns of a crowd take many seconds on a busy machine, so their upkeep is subtracted.
"""

import contextlib
import os
import re
import subprocess
import time

import aft
import pytest

from daemon import BINARY, until
from published import (
    KEYS,
    chain,
    in_batches,
    one_by_one,
    options_for,
    options_for_two_nodes,
    sixteen_at_once,
    transfer,
    transfer_under_an_id,
)

TURNS = 4
IN_A_TURN, IN_A_CROWDED_TURN = 30, 320
#: The upkeep repeats itself each second.
IDLE_S = 3
#: Valgrind would outlast the lifetime of 1 s that the benchmark has.
SHORT_WINDOWS = ["--txn-timeout", "5s", "--txn-lifetime", "5s", "--clock-bound", "500ms"]
#: For one transaction, with its upkeep: thousands of instructions of a debug build, and system calls.
USUAL = {
    "paper": (800, 24),
    "paper-batch": (680, 16),
    "transfer": (780, 20),
    "postgres": (820, 29),
    "embedded": (570, 16),
    "chain": (1030, 29),
}
#: The same without upkeep for 16 clients at once, without and with the collection of their garbage.
USUAL_IN_A_CROWD = {
    "paper-16": (610, 13),
    "paper-steady": (760, 15),
}
#: A busy machine adds upkeep to each turn, and another compiler makes other code.
MARGIN = 1.5


class Instructions:
    #: `.ci/run` optimizes more than a plain debug build does.
    SHARE = 0.7 if os.environ.get("CARGO_PROFILE_DEV_OPT_LEVEL") == "2" else 1

    def __init__(self, place):
        self.file, self.dumps = place / "profile", 0
        # Valgrind would take long to read the debug information.
        self.program = place / "stripped"
        subprocess.run(["strip", "-o", self.program, BINARY], check=True)
        self.command = ["valgrind", "-q", "--tool=callgrind", "--instr-atstart=no"]
        self.command += [f"--callgrind-out-file={self.file}", f"--vgdb-prefix={place}/vgdb"]

    def tell(self, daemon, *words):
        # Without a forced wake-up, which needs ptrace: the sidecar's upkeep wakes it each second.
        command = ["vgdb", self.command[-1], "--max-invoke-ms=0", f"--pid={daemon.process.pid}", *words]
        subprocess.run(command, check=True, capture_output=True)

    def since_last_call(self, daemon, _client):
        if not self.dumps:
            self.tell(daemon, "instrumentation", "on")
        self.tell(daemon, "dump")
        self.dumps += 1
        dump = self.file.with_suffix(f".{self.dumps}")
        found = until(lambda: dump.exists() and re.search(r"totals: (\d+)\n", dump.read_text()), 120)
        return int(found[1]) / 1000


class SystemCalls:
    SHARE = 1
    #: Most machines read their clocks without a call. The other two depend on how threads meet.
    IGNORED = frozenset(["clock_gettime", "futex", "sched_yield"])

    def __init__(self, place):
        self.file, self.marks, self.program = place / "trace", 0, BINARY
        self.command = ["strace", "-D", "-f", "-s", "300", "-o", str(self.file)]

    def since_last_call(self, _daemon, client):
        self.marks += 1
        mark = f"MARK-{self.marks}-"
        client.get(mark)
        until(lambda: mark in self.file.read_text(), 120)
        turn = self.file.read_text().split(mark)[0].split("MARK-")[-1]
        names = re.findall(r"^\d+ +(\w+)\(", turn, re.MULTILINE)
        return sum(name not in self.IGNORED for name in names)


def prepared(row, stores, place, start, stack):
    """Give the options of the measured sidecar, and what its client does."""
    if row == "embedded":
        return [], lambda client: client.run(transfer, isolation="update-atomic")
    if row == "chain":
        of_first, of_second = options_for_two_nodes(stores, place)
        first = stack.enter_context(aft.Client(start(*of_first, name="first").ipc))
        return of_second, lambda client: chain(first, client)
    function = {"paper": one_by_one, "paper-batch": in_batches}.get(row)
    options = options_for(stores, "postgres" if row == "postgres" else "redis")
    if function is None:
        return options, transfer_under_an_id
    return options, lambda client: client.run(function, isolation="read-atomic")


def assert_is_usual(usual, cost_of_a_turn):
    counts = [cost_of_a_turn()]
    while counts[-1] > usual * MARGIN and len(counts) < TURNS:
        counts.append(cost_of_a_turn())
    assert usual / 4 < counts[-1] <= usual * MARGIN, counts


@pytest.mark.parametrize("kind", [Instructions, SystemCalls])
@pytest.mark.parametrize("row", USUAL)
def test_a_transaction_costs_no_more_than_usual(row, kind, launch, start, stores, place):
    meter = kind(place)
    with contextlib.ExitStack() as stack:
        options, work = prepared(row, stores, place, start, stack)
        daemon = launch(*options, on=meter.command, program=str(meter.program)).wait_until_ready()
        client = stack.enter_context(aft.Client(daemon.ipc, deadline=120))
        client.put_many(KEYS)
        meter.since_last_call(daemon, client)

        def cost_of_a_turn():
            for _ in range(IN_A_TURN):
                work(client)
            return meter.since_last_call(daemon, client) / IN_A_TURN

        assert_is_usual(USUAL[row][kind is SystemCalls] * kind.SHARE, cost_of_a_turn)


def has_only_latest_versions(redis):
    return len(redis.cli("KEYS", "aft:data/*").split()) == len(KEYS)


# How many requests share one round of the sidecar depends on when their threads get a processor.
@pytest.mark.timed
@pytest.mark.parametrize("kind", [Instructions, SystemCalls])
@pytest.mark.parametrize("row", USUAL_IN_A_CROWD)
def test_a_transaction_in_a_crowd_costs_no_more_than_usual(row, kind, launch, stores, place):
    meter, collects = kind(place), row == "paper-steady"
    options = options_for(stores, "redis") + SHORT_WINDOWS * collects
    daemon = launch(*options, on=meter.command, program=str(meter.program)).wait_until_ready()
    with aft.Client(daemon.ipc, deadline=120) as client:
        client.put_many(KEYS)
        meter.since_last_call(daemon, client)

        def cost_and_seconds(work):
            began = time.monotonic()
            work()
            return meter.since_last_call(daemon, client), time.monotonic() - began

        def crowd():
            sixteen_at_once(client, IN_A_CROWDED_TURN)
            until(lambda: not collects or has_only_latest_versions(stores.redis), 120)

        upkeep, idle_s = cost_and_seconds(lambda: time.sleep(IDLE_S))

        def cost_of_a_turn():
            cost, seconds = cost_and_seconds(crowd)
            return (cost - upkeep * seconds / idle_s) / IN_A_CROWDED_TURN

        assert_is_usual(USUAL_IN_A_CROWD[row][kind is SystemCalls] * kind.SHARE, cost_of_a_turn)
