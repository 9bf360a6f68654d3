"""The tutorial's DAG and a diamond stay exact on three nodes while executors and sidecars are killed."""

from __future__ import annotations

import os
import random
import signal
import time

import pytest

from scheduler_rig import sites
from scheduler_rig.client import CLIENT_MARKS
from scheduler_rig.cluster import TRANSPORTS, running
from scheduler_rig.workload import PLACED, Workload

pytestmark = CLIENT_MARKS
#: Longer than the 2 s after which a scheduler takes a run for lost.
OUTAGE_S = 3
#: About the time from the end of a call's last function to its answer.
COMMIT_S = 0.01


def kill_executor(cluster, function):
    with cluster.trap(function) as trap:
        os.kill(trap.wait().pid, signal.SIGKILL)


def kill_sidecar(cluster, function):
    """The function continues afterwards, so the new sidecar gets a report that is not meant for it."""
    with cluster.trap(function) as trap, cluster.without_sidecar(trap.wait().node):
        pass


def kill_both_for_long(cluster, function):
    with cluster.trap(function) as trap:
        caught = trap.wait()
        with cluster.without_sidecar(caught.node):
            os.kill(caught.pid, signal.SIGKILL)
            time.sleep(OUTAGE_S)


def kill_sidecar_near_commit(cluster, last_function):
    with cluster.trap(last_function) as trap:
        caught = trap.wait()
    time.sleep(random.uniform(0, COMMIT_S))
    with cluster.without_sidecar(caught.node):
        pass


SOME_KILLS = [(kill_executor, "ship"), (kill_sidecar, "left"), (kill_sidecar_near_commit, "bottom")]
ALL_KILLS = [
    *(
        (kill, function)
        for function in ("charge", "ship", "top", "left", "right", "bottom")
        for kill in (kill_executor, kill_sidecar, kill_both_for_long)
    ),
    *[(kill_sidecar_near_commit, "ship"), (kill_sidecar_near_commit, "bottom")] * 5,
]


def check_calls_during(kills, store, transport):
    with running(store, transport, nodes=3, placed=PLACED) as cluster:
        workload = Workload(cluster)
        workload.deploy()
        with workload.calling():
            workload.wait_for_open_calls()
            for kill, function in kills:
                kill(cluster, function)
                # Otherwise the next kills could hit the same call, whose third crash would fail it.
                workload.wait_for_open_calls()
        workload.check_totals()


def test_calls_stay_exact_through_some_kills():
    check_calls_during(SOME_KILLS, sites.redis, "call")


@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize("store", [sites.redis, sites.anna])
def test_calls_stay_exact_through_kills_in_each_function(store, transport):
    check_calls_during(ALL_KILLS, store, transport)
