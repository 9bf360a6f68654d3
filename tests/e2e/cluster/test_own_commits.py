"""A client's transactions see its earlier commits on every node, although no gossip arrives."""

import asyncio
import pickle

import aft
import aft.aio
import pytest
from aft import dag

QUIET = ("--gossip-interval", "60000")
PORTS = ("--grpc", "127.0.0.1:0", "--http", "127.0.0.1:0")
WAYS = ("call", "grpc", "http")


@pytest.fixture
def cluster(cluster_of):
    cluster = cluster_of(3, *QUIET, *PORTS)
    cluster.wait_until_grown_up(0.5)
    return cluster


def address(node, way):
    return node.daemon.ipc if way == "call" else node.daemon.url(way)


@dag.function
def read(txn, keys):
    return list(txn.get_many(keys).values())


def read_in_dag(client, keys, *nodes):
    """Read the keys on the last node, in a DAG that passes all nodes."""

    def plan():
        return [dag.call(read, keys if node is nodes[-1] else []).result() for node in nodes][-1]

    return dag.run(plan, client=client, on=dag.Local(*(node.client for node in nodes))).value


WRITES = {
    "put": lambda client, value: client.put("k", value),
    "put_many": lambda client, value: client.put_many({"k": value, "other": value}),
    "run": lambda client, value: client.run(lambda txn: txn.put("k", value)),
    "map": lambda client, value: client.map("").update({"k": value}),
}


@pytest.mark.parametrize("way", WAYS)
def test_a_dag_reads_the_last_write_of_its_client(cluster, way):
    with aft.Client(address(cluster[0], way)) as client:
        for name, write in WRITES.items():
            write(client, name.encode())
            assert read_in_dag(client, ["k"], cluster[1]) == [name.encode()]
        client.delete("k")
        assert read_in_dag(client, ["k"], cluster[1], cluster[2]) == [None]


def test_a_dag_reads_more_commits_than_a_token_names(cluster):
    keys = [f"k{number}" for number in range(100)]
    for key in keys:
        cluster[0].client.put(key, b"v")
    assert read_in_dag(cluster[0].client, keys, cluster[1], cluster[2]) == [b"v"] * len(keys)


def test_steps_read_the_commits_of_the_client_that_began(cluster):
    async def begin():
        async with aft.aio.AsyncClient(cluster[0].daemon.ipc) as client:
            await client.put("k", b"v")
            async with client.step(id=aft.new_id(), name="first") as first:
                pass
            return first.token

    token = asyncio.run(begin())
    with cluster[1].client.step(token, name="last") as last:
        assert last.get("k") == b"v"
        last.commit()
    assert token.commits == (), "the nodes pass the session on, so tokens stay short"


def test_run_dag_brings_the_session_to_the_client_of_the_first_step(cluster):
    def functions(id_):
        with cluster[1].client.step(id=pickle.loads(pickle.dumps(id_)), name="first") as first:
            value = first.get("k").decode()
        return aft.Uncommitted(value, first.token)

    for value in "abc":
        cluster[0].client.put("k", value.encode())
        assert cluster[0].client.run_dag(functions).value == value
