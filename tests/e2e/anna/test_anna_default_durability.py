"""Without isolation levels, too, a commit by default waits for a majority of the replicas."""

from __future__ import annotations

import select

import aft
import pytest

from anna import IP, ReaderAt, ours
from daemon import until
from ports import free_offset
from test_anna_quorum import PATIENCE_S, paused, replicas_of, until_commits_wait
from test_anna_quorum import options as undecided
from test_anna_replicas import unready_of

pytestmark = ours
__all__ = ["replicas_of"]


def options(routing, *more):
    return undecided(routing, "--anna-isolation=false", *more)


def client_of(sidecar, deadline=PATIENCE_S):
    return aft.Client(sidecar.ipc, deadline=deadline, commit_deadline=deadline)


def replicas_with_outcome(replicas, name):
    count = 0
    for server in replicas.servers:
        with ReaderAt(server) as store:
            count += store.lww(f"aft~o~{name}") is not None
    return count


def test_an_id_takes_effect_once_while_three_replicas_pause_in_turn(replicas_of, start):
    replicas = replicas_of(3)
    first = start(*options(replicas.routing), name="first")
    ids = [f"order-{number}" for number in range(20)]

    def pay(client, name, receipt):
        return client.run(lambda txn: txn.put(f"receipt of {name}", receipt), id=name)

    with paused(replicas.servers[0]), client_of(first) as client:
        for name in ids:
            pay(client, name, b"first")
    first.kill()
    with paused(replicas.servers[1]):
        second = start(*options(replicas.routing), name="second")
        with client_of(second) as client:
            for name in ids:
                pay(client, name, b"second")
            assert {client.get(f"receipt of {name}") for name in ids} == {b"first"}
    assert "anna.durability_weak" not in first.logged() + second.logged()


def test_commits_wait_while_two_of_three_replicas_pause(replicas_of, start):
    replicas = replicas_of(3)
    sidecar = start(*options(replicas.routing))
    with paused(replicas.one), paused(replicas.two):
        until_commits_wait(sidecar)
    until(lambda: sidecar.readiness()["ready"], PATIENCE_S)


@pytest.mark.parametrize("more", [(), ("--anna-durability", "majority")])
def test_a_key_stays_writable_if_routing_names_only_one_of_three_replicas(replicas_of, start, more):
    replicas = replicas_of(3)
    *gone, left = replicas.servers
    sidecar = start(*options(left.routing, *more))
    for server in gone:
        server.kill()
        left.post("/depart", member=f"{IP}+{server.offset}")
    with client_of(sidecar) as client:
        client.put("key", b"v")
    sidecar.wait_for_log("anna.replicas_lost")


def test_an_explicit_any_writes_to_one_of_three_replicas(replicas_of, start):
    replicas = replicas_of(3)
    counts = []
    for name, more in [("default", ()), ("any", ("--anna-durability", "any"))]:
        sidecar = start(*options(replicas.routing, *more), name=name)
        with client_of(sidecar) as client:
            client.run(lambda txn: txn.put("key", b"v"), id=name)
        # A read of a sidecar would repair the other replicas.
        sidecar.kill()
        counts.append(replicas_with_outcome(replicas, name))
    assert counts[0] >= 2 > counts[1]


def test_commits_wait_while_one_of_two_replicas_pauses(replicas_of, start):
    replicas = replicas_of(2)
    sidecar = start(*options(replicas.routing))
    with paused(replicas.two):
        until_commits_wait(sidecar)
    until(lambda: sidecar.readiness()["ready"], PATIENCE_S)


def test_an_explicit_any_commits_beside_a_paused_one_of_two_replicas(replicas_of, start):
    replicas = replicas_of(2)
    sidecar = start(*options(replicas.routing, "--anna-durability", "any"))
    with paused(replicas.two), client_of(sidecar) as client:
        client.put("key", b"v")


def test_a_sidecar_that_reaches_only_a_replica_without_the_record_still_gets_the_levels(
    replicas_of, start, launch
):
    replicas = replicas_of(3)
    behind = replicas.servers[2]
    with paused(behind):
        start(*undecided(replicas.routing, "--anna-isolation"), name="first").kill()
    behind.post("/forget")
    with paused(replicas.one), paused(replicas.two):
        sidecar = launch(*undecided(behind.routing), name="second")
        sidecar.wait_for_log("a majority of Anna's replicas")
    with client_of(sidecar.wait_until_ready()) as client:
        assert client.increment("counter") == 1


def test_a_sidecar_is_not_ready_until_its_log_is_registered(replicas_of, start, launch):
    replicas = replicas_of(3)
    how = ("--storage", "anna", "--anna-routing", replicas.routing, "--ip", IP)
    how += ("--port-offset", free_offset(), "--anna-isolation=false")
    start(*how).kill()
    for server in replicas.servers:
        server.misbehave(lost_factors=0.33)
    sidecar = launch(*how)
    sidecar.wait_for_log("log.not_registered")
    until(lambda: "commit log" in unready_of(sidecar), PATIENCE_S)
    assert not select.select([sidecar.process.stdout], [], [], 0)[0], "it has printed a line"
    for server in replicas.servers:
        server.misbehave()
    with client_of(sidecar.wait_until_ready()) as client:
        client.put("key", b"v")
