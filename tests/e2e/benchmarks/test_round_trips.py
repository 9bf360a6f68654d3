"""How many messages and syncs a sidecar needs for the transactions of docs/performance.md.

Each message wakes another process, so these counts decide most of a transaction's time.
"""

import re

import aft
import pytest

from daemon import until
from published import (
    KEYS,
    chain,
    in_batches,
    one_by_one,
    options_for,
    options_for_two_nodes,
    transfer,
    transfer_under_an_id,
)

CALLS = "trace=recvfrom,writev,sendto,fdatasync"
TURNS, IN_A_TURN = 8, 10
# Upkeep and gossip send a few messages each second. The quietest turn has few of them.
BACKGROUND = 0.75


class Traced:
    def __init__(self, launch, trace, *options):
        command = ("strace", "-D", "-f", "--seccomp-bpf", "-e", CALLS, "-s", "300", "-o", str(trace))
        self.daemon = launch(*options, name=trace.name, on=command).wait_until_ready()
        self.client, self.trace = aft.Client(self.daemon.ipc), trace
        self.client.put_many(KEYS)

    def costs(self, work):
        """The messages and the syncs for one call of `work`. Gets mark the turns in the trace."""
        work()
        for turn in range(TURNS):
            self.client.get(f"MARK-{turn}-")
            for _ in range(IN_A_TURN):
                work()
        self.client.get("MARK-END")
        until(lambda: "MARK-END" in self.trace.read_text())
        # The request and its reply both have the mark.
        trace = self.trace.read_text()
        turns = [trace.split(f"MARK-{turn}-")[-1].split("MARK-")[0] for turn in range(TURNS)]
        return [
            min(len(re.findall(rf"^\d+ +({names})\(", turn, re.MULTILINE)) for turn in turns) / IN_A_TURN
            for names in ("writev|sendto", "fdatasync")
        ]


@pytest.fixture
def traced(launch, place):
    started = []

    def start(*options):
        started.append(Traced(launch, place / f"trace{len(started)}", *options))
        return started[-1]

    yield start
    for one in started:
        one.client.close()


@pytest.mark.parametrize(("function", "replies"), [(one_by_one, 5), (in_batches, 3)])
def test_the_papers_transaction_sends_one_message_to_redis(traced, stores, function, replies):
    node = traced(*options_for(stores, "redis"))
    messages, _ = node.costs(lambda: node.client.run(function))
    assert replies < messages <= replies + 1 + BACKGROUND


@pytest.mark.parametrize("kind", ["redis", "postgres"])
@pytest.mark.parametrize(("keys", "replies"), [((), 3), (("a", "b"), 2)])
def test_a_transfer_under_an_id_sends_two_messages_to_the_store(traced, stores, kind, keys, replies):
    node = traced(*options_for(stores, kind))
    messages, _ = node.costs(lambda: transfer_under_an_id(node.client, keys))
    assert replies < messages <= replies + 2 + BACKGROUND


def test_a_transfer_on_the_embedded_store_takes_two_replies_and_one_sync(traced):
    node = traced()
    messages, syncs = node.costs(lambda: node.client.run(transfer, isolation="update-atomic"))
    assert 2 <= messages <= 2 + BACKGROUND
    assert 1 <= syncs <= 1 + BACKGROUND


def test_the_second_node_of_a_chain_sends_nothing_to_the_first(traced, start, stores, place):
    of_first, of_second = options_for_two_nodes(stores, place)
    second = traced(*of_second)
    with aft.Client(start(*of_first, name="first").ipc) as first:
        messages, _ = second.costs(lambda: chain(first, second.client))
    # Three replies, and two requests to the store, of which one is the commit.
    assert 3 < messages <= 3 + 2 + BACKGROUND


def test_the_usual_requests_of_a_run_need_no_flow(start, monkeypatch):
    with aft.Client(start().ipc) as client:
        client.put_many(KEYS)
        with monkeypatch.context() as patched:
            patched.setattr(client._driver, "drive", None)
            client.run(lambda txn: txn.put("a", txn.get("b")[:1]))
            client.run(lambda txn: txn.put("b", txn.get("a") * 2), id="double")
        assert client.get_many(["a", "b"]) == {"a": b"v", "b": b"vv"}
