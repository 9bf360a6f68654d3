"""Chains on the six sockets need no retry, because Cloudburst's own executors have none."""

from __future__ import annotations

import contextlib

import pytest

from anna import Reader, Server
from cluster import Cluster, on_this_machine
from daemon import until
from wire import COMMITTED

INDEX_KEYS, EVICTED_KEYS = 200, 50
NODES = pytest.mark.parametrize("second", [0, 1], ids=["same node", "next node"])


@pytest.fixture(scope="module")
def server():
    server = Server()
    yield server
    server.kill()


@pytest.fixture
def two_nodes(launch, server):
    with contextlib.ExitStack() as cleanup:

        def start(*options):
            cluster = Cluster(launch, server, on_this_machine(2), *options)
            cleanup.callback(cluster.close)
            cluster.wait_until_grown_up()
            return cluster

        yield start


@pytest.fixture
def direct(server):
    with Reader(server.routing) as reader:
        yield reader


class Chain:
    """A transaction that begins on the first node."""

    def __init__(self, cluster):
        self._node = cluster[0]
        self._visited = {self._node.name}
        self._id = self._node.raw.start().id

    def get(self, key):
        return self._node.raw.get(key, self._id)[key]

    def go_to(self, node):
        if node is not self._node:
            assert node.raw.go_on(self._id, self._node.name) == ""
        self._node = node
        self._visited.add(node.name)

    def commit(self):
        ended = self._node.raw.commit(self._id, *self._visited - {self._node.name})
        assert ended.status == COMMITTED, ended.detail


def publish(node, direct, values):
    node.raw.write(values)
    direct.until_published(values)


def read_pair_around(cluster, second, pair, write):
    """Read one key of a pair before `write`, and both afterwards on the node `second`."""
    chain = Chain(cluster)
    seen = [chain.get(pair[0])]
    write()
    chain.go_to(cluster[second])
    seen += [chain.get(pair[1]), chain.get(pair[0])]
    chain.commit()
    return seen


def overfill_index(cluster, prefix):
    """Let each node evict the keys that were written first."""
    for number in range(INDEX_KEYS + EVICTED_KEYS):
        cluster[0].raw.write({f"{prefix}filler{number}": b"."})
    for node in cluster:
        until(lambda node=node: node.daemon.status()["node"]["garbage"]["evicted"] >= EVICTED_KEYS)


@NODES
def test_a_pair_that_is_being_created_is_read_as_it_was(two_nodes, direct, prefix, second):
    cluster = two_nodes()
    for case, (before, writer, commits) in enumerate(
        (before, writer, commits) for before in (None, b"put") for writer in (0, 1) for commits in (1, 3)
    ):
        pair = [f"{prefix}{case}x", f"{prefix}{case}y"]
        for key in pair if before else ():
            direct.put_object(key, before)

        # Gossip names only the last of several commits, which is not the first version of its keys.
        def write(pair=pair, writer=writer, commits=commits):
            for number in range(commits):
                cluster[writer].raw.write(dict.fromkeys(pair, b"%d" % number))
            direct.until_published(dict.fromkeys(pair, b"%d" % (commits - 1)))

        assert read_pair_around(cluster, second, pair, write) == [before] * 3, (before, writer, commits)


@NODES
def test_a_full_index_changes_no_answer(two_nodes, direct, prefix, second):
    cluster = two_nodes("--index-keys-max", str(INDEX_KEYS))
    pairs = {before: [f"{prefix}{before}x", f"{prefix}{before}y"] for before in (None, b"put", b"old")}
    for key in pairs[b"put"]:
        direct.put_object(key, b"put")
    cluster[0].raw.write(dict.fromkeys(pairs[b"old"], b"old"))
    overfill_index(cluster, prefix)
    for before, pair in pairs.items():

        def write(pair=pair):
            publish(cluster[0], direct, dict.fromkeys(pair, b"new"))

        assert read_pair_around(cluster, second, pair, write) == [before] * 3


@NODES
@pytest.mark.parametrize("size", [1, 2 << 20])
def test_a_value_is_read_again_after_put_object_has_replaced_it(two_nodes, direct, prefix, second, size):
    cluster = two_nodes()
    direct.put_lww(prefix, 1, b"1" * size)
    chain = Chain(cluster)
    assert chain.get(prefix) == b"1" * size
    direct.put_lww(prefix, 2, b"2" * size)
    for node in cluster:
        until(lambda node=node: node.raw.get(prefix)[prefix] == b"2" * size)
    chain.go_to(cluster[second])
    assert chain.get(prefix) == b"1" * size
    chain.commit()


def test_a_registered_function_is_read_at_once_on_each_node(two_nodes, prefix):
    cluster = two_nodes("--gossip-interval", "2s")
    for number in range(6):
        # Each function is registered twice, and an executor must not load the old code.
        key, code = f"funcs:{prefix}{number // 2}", b"%d" % number
        cluster[1].raw.write({key: code})
        chain = Chain(cluster)
        assert chain.get(key) == code
        chain.commit()
