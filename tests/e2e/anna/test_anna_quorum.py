"""With isolation levels, a counter stays exact whichever replicas of Anna pause or leave."""

from __future__ import annotations

import os
import signal
from contextlib import contextmanager

import aft
import pytest

from anna import IP, ours
from daemon import until
from ports import free_offset
from test_anna_replicas import NEVER_S, Replicas

pytestmark = ours

PATIENCE_S = 90


@pytest.fixture
def replicas_of():
    """Start servers that send each other nothing, so that no gossip mends what a replica has missed."""
    started = []

    def start(count):
        started.append(Replicas(NEVER_S, count=count))
        return started[-1]

    yield start
    for replicas in started:
        replicas.kill()


def options(routing, *more):
    store = ("--storage", "anna", "--anna-routing", routing, "--ip", IP)
    return (*store, "--port-offset", free_offset(), *more)


@contextmanager
def paused(server):
    server.process.send_signal(signal.SIGSTOP)
    os.waitpid(server.process.pid, os.WUNTRACED)
    yield
    server.process.send_signal(signal.SIGCONT)


def increment(sidecar):
    with aft.Client(sidecar.ipc, deadline=PATIENCE_S, commit_deadline=PATIENCE_S) as client:
        return client.increment("counter")


def until_commits_wait(sidecar):
    until(lambda: "majority" in sidecar.readiness()["checks"]["store"], PATIENCE_S)
    assert not sidecar.readiness()["ready"]


def test_a_counter_stays_exact_while_three_replicas_pause_in_turn(replicas_of, start):
    replicas = replicas_of(3)
    counted = [increment(start(*options(replicas.routing, "--anna-isolation"), name="first"))]
    for number, server in enumerate(replicas.servers[:2]):
        with paused(server):
            # This sidecar knows the earlier commits only from the replicas that answer now.
            sidecar = start(*options(replicas.routing), name=f"during-{number}")
            counted += [increment(sidecar), increment(sidecar)]
            until(lambda sidecar=sidecar: sidecar.readiness()["ready"], PATIENCE_S)
            sidecar.kill()
    assert counted == [1, 2, 3, 4, 5]


def test_commits_wait_while_one_of_two_replicas_pauses(replicas_of, start):
    replicas = replicas_of(2)
    sidecar = start(*options(replicas.routing, "--anna-isolation"))
    assert increment(sidecar) == 1
    with paused(replicas.two):
        until_commits_wait(sidecar)
        with aft.Client(sidecar.ipc, deadline=2, commit_deadline=2) as client:
            assert client.get("counter") == b"1"
            with pytest.raises(aft.AftError):
                client.put("other", b"1")
    assert increment(sidecar) == 2
    until(lambda: sidecar.readiness()["ready"], PATIENCE_S)
    assert "anna.durability_weak" not in sidecar.logged()


def test_the_quorum_outlasts_a_departure_and_a_restart(replicas_of, start, launch):
    replicas = replicas_of(2)
    sidecar = start(*options(replicas.one.routing, "--anna-isolation"))
    assert increment(sidecar) == 1
    replicas.two.kill()
    replicas.one.post("/depart", member=f"{IP}+{replicas.two.offset}")
    sidecar.wait_for_log("anna.replicas_lost")
    until_commits_wait(sidecar)
    sidecar.kill()

    restarted = launch(*options(replicas.one.routing), name="restarted")
    restarted.wait_for_log("routing names only 1")
    restarted.kill()
    # The manual's way to go on with the one replica that is left.
    alone = start(*options(replicas.one.routing, "--anna-durability", "living"), name="alone")
    assert increment(alone) == 2


@pytest.mark.parametrize("durability", ["any", "living"])
def test_a_weaker_durability_commits_beside_a_silent_replica_and_warns(replicas_of, start, durability):
    replicas = replicas_of(2)
    sidecar = start(*options(replicas.routing, "--anna-isolation", "--anna-durability", durability))
    sidecar.wait_for_log("anna.durability_weak")
    with paused(replicas.two):
        assert increment(sidecar) == 1
