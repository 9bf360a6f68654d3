"""How many messages a call needs. Each one wakes another process, so these counts decide its time."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
from aft_cloudburst import Client

import cloudburst_stores
from cloudburst_cluster import PATIENCE_S, Installation, running

pytestmark = [cloudburst_stores.in_one_run, pytest.mark.own_network(alone=True)]
IN_A_TURN = 20
#: Statuses, gossip and log scans send a few messages each second.
BACKGROUND = 0.9
#: The call and its result, the commit and its reply on two ways, and a push to the peer.
OF_EACH_CALL = 2 + 2 + 2 + 1


def tcp_messages():
    """The segments with new data in this network. On loopback, each message is one segment."""
    names, counts = (line.split() for line in Path("/proc/net/netstat").read_text().splitlines()[:2])
    return int(counts[names.index("TCPOrigDataSent")])


def messages_of_a_call(client, dag):
    steps = {letter: [["count", letter], ["get", "a"], ["get", "b"]] for letter in dag.letters}
    arguments = {dag.function(letter): [{"steps": steps[letter]}] for letter in steps}
    before = tcp_messages()
    for _ in range(IN_A_TURN):
        read = client.call_dag(dag.name, arguments, True)["read"]
        assert read["a"] == read["b"]
    return (tcp_messages() - before) / IN_A_TURN


@pytest.mark.parametrize(("nodes", "runs"), [({}, 1), ({"a": 0, "b": 1}, 2)], ids=["freely", "apart"])
def test_a_call_asks_neither_a_peer_nor_the_store_for_what_the_last_one_has_written(nodes, runs):
    expected = OF_EACH_CALL + 2 * runs
    with running(Installation(), store="redis", can_place=True) as cloudburst:
        dag = cloudburst.dag("ab", on=nodes)
        # In the scheduler's first 10 s, each call reads the store's log.
        end, counts = time.monotonic() + PATIENCE_S, [float("inf")]
        with Client(cloudburst.ip) as client:
            while counts[-1] > expected + BACKGROUND and time.monotonic() < end:
                counts.append(messages_of_a_call(client, dag))
    assert expected - 1 < min(counts) <= expected + BACKGROUND
