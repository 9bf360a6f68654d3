"""A call sees each call that has answered, also on another node and at another scheduler."""

from __future__ import annotations

import contextlib
import time

import pytest

from scheduler_rig.client import CLIENT_MARKS, ClientError, name_in
from scheduler_rig.cluster import running
from scheduler_rig.prelude import node

pytestmark = CLIENT_MARKS
#: In its first 10 s, a scheduler lets each call read the store's log, and so needs no other rule.
WARM_UP_S = 11


def write(cloudburst, key, value):
    cloudburst.put(key, value)
    return node()


def read(cloudburst, key):
    return [cloudburst.get(key), node()]


def knows_reader(client):
    with contextlib.suppress(ClientError):
        return client.run("read", {read: ["key"]}, is_direct=True)
    return False


def check_reads_after_writes(schedulers, age_s):
    placed = {name_in("write", write): "node0", name_in("read", read): "node1"}
    with running(schedulers=schedulers, placed=placed) as cluster:
        clients = [cluster.client(number) for number in range(schedulers)]
        clients[0].deploy(write, name="write")
        clients[0].deploy(read, name="read")
        cluster.wait_for(lambda: knows_reader(clients[-1]), "the DAGs at the last scheduler")
        time.sleep(age_s)
        for number in range(40):
            writer = clients[number % schedulers]
            reader = clients[(number + 1) % schedulers]
            assert writer.run("write", {write: ["key", number]}, is_direct=True) == "node0"
            assert reader.run("read", {read: ["key"]}, is_direct=True) == [number, "node1"]
            assert reader.get_object("key") == number


def test_two_schedulers_see_each_others_answered_calls():
    check_reads_after_writes(schedulers=2, age_s=0)


@pytest.mark.parametrize("schedulers", [1, 2])
def test_answered_calls_are_seen_after_the_warm_up(schedulers):
    check_reads_after_writes(schedulers, WARM_UP_S)
