"""How many messages and syncs a sidecar needs for the transactions of docs/performance.md.

Each message wakes another process, so these counts decide most of a transaction's time.
"""

import re
import subprocess
import uuid

import aft
import pytest

from cluster import at, on_this_machine
from daemon import BINARY, until

VALUE = b"v" * 4096
CALLS = "trace=recvfrom,writev,sendto,fdatasync"
TURNS, IN_A_TURN = 8, 10
# Upkeep and gossip send a few messages each second. The quietest turn has few of them.
BACKGROUND = 0.75


class Traced:
    def __init__(self, launch, trace, *options):
        command = ("strace", "-D", "-f", "--seccomp-bpf", "-e", CALLS, "-s", "300", "-o", str(trace))
        self.daemon = launch(*options, name=trace.name, on=command).wait_until_ready()
        self.client, self.trace = aft.Client(self.daemon.ipc), trace
        self.client.put_many(dict.fromkeys("abcdef", VALUE))

    def costs(self, work):
        """The messages and the syncs for one call of `work`. Gets mark the turns in the trace."""
        work()
        for _ in range(TURNS):
            self.client.get("MARK")
            for _ in range(IN_A_TURN):
                work()
        self.client.get("MARK-END")
        until(lambda: "MARK-END" in self.trace.read_text())
        turns = [turn for turn in re.split(".*MARK.*", self.trace.read_text())[1:-1] if len(turn) > 999]
        assert len(turns) == TURNS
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


def options_for(stores, kind):
    creates = ["--create"] if kind == "postgres" else []
    return ["--storage", kind, f"--{kind}-url", stores.url(kind), *creates]


def transfer(txn):
    txn.put_many(txn.get_many(["a", "b"]))


def one_by_one(txn):
    for written, first, second in ("ecd", "fab"):
        txn.put(written, VALUE)
        txn.get(first)
        txn.get(second)


def in_batches(txn):
    for written, *read in ("ecd", "fab"):
        txn.put(written, VALUE)
        txn.get_many(read)


@pytest.mark.parametrize(("function", "replies"), [(one_by_one, 5), (in_batches, 3)])
def test_the_papers_transaction_sends_one_message_to_redis(traced, stores, function, replies):
    node = traced(*options_for(stores, "redis"))
    messages, _ = node.costs(lambda: node.client.run(function))
    assert replies < messages <= replies + 1 + BACKGROUND


@pytest.mark.parametrize("kind", ["redis", "postgres"])
@pytest.mark.parametrize(("keys", "replies"), [((), 3), (("a", "b"), 2)])
def test_a_transfer_under_an_id_sends_two_messages_to_the_store(traced, stores, kind, keys, replies):
    node = traced(*options_for(stores, kind))
    messages, _ = node.costs(
        lambda: node.client.run(transfer, id=uuid.uuid4().hex, isolation="update-atomic", keys=keys)
    )
    assert replies < messages <= replies + 2 + BACKGROUND


def test_a_transfer_on_the_embedded_store_takes_two_replies_and_one_sync(traced):
    node = traced()
    messages, syncs = node.costs(lambda: node.client.run(transfer, isolation="update-atomic"))
    assert 2 <= messages <= 2 + BACKGROUND
    assert 1 <= syncs <= 1 + BACKGROUND


def test_the_second_node_of_a_chain_sends_three_messages_to_the_first(traced, start, stores, place):
    key = place / "cluster.pem"
    subprocess.run([BINARY, "keys", "new", key], check=True, capture_output=True)
    (here, _), (there, _) = on_this_machine(2)
    shared = [*options_for(stores, "redis"), "--peer", f"{here},{there}", "--cluster-key", str(key)]
    second = traced(*shared, *at(there), "--gossip-interval", "1s")
    first = aft.Client(start(*shared, *at(here), "--gossip-interval", "1s", name="first").ipc)

    def chain():
        with first.step() as one:
            one.put("e", VALUE)
        with second.client.join(one.token) as two:
            two.put("f", two.get("e"))

    def has_moved():
        try:
            chain()
        except aft.RetryableError:
            return False
        return True

    with first:
        until(has_moved)
        messages, _ = second.costs(chain)
    # The view, the values and the end; three replies; one commit.
    assert 4 < messages <= 3 + 3 + 1 + BACKGROUND
