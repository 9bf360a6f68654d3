"""A duplicate takes effect on another node while a function runs, so the run is a replay."""

import asyncio
import contextlib

import aft
import aft.aio
import pytest
from aft import dag


@pytest.fixture
def cluster(cluster_of):
    cluster = cluster_of(3, "--grpc", "127.0.0.1:0", "--http", "127.0.0.1:0")
    cluster.wait_until_grown_up(0.5)
    return cluster


def duplicate(cluster, id_):
    """Commit the id on the second node, and let the first node learn the outcome."""

    def first(txn):
        txn.put("k", id_.encode())
        return "first"

    cluster[1].client.run(first, id=id_)
    assert cluster[0].client.resolve(id_) is aft.Outcome.COMMITTED


def ignores_the_error(txn):
    with contextlib.suppress(aft.AftError):
        txn.put_many({"k": b"second", "l": b"second"})


REQUESTS = {
    "get": lambda txn: txn.get("k"),
    "put": lambda txn: txn.put("k", b"second"),
    "scan": lambda txn: list(txn.scan()),
    "commit": lambda txn: None,
    "result": lambda txn: "second",
    "ignored": ignores_the_error,
}


@pytest.mark.parametrize("way", ["call", "grpc", "http"])
def test_each_request_makes_the_run_a_replay(cluster, way):
    node = cluster[0].daemon
    with aft.Client(node.ipc if way == "call" else node.url(way)) as client:
        for name, request in REQUESTS.items():

            def second(txn, request=request):
                duplicate(cluster, txn.id)
                return request(txn)

            result = client.run(second, id=name, retries=0)
            assert (result.replayed, result.value, result.attempts) == (True, "first", 1), name
            assert result.token.commits, name
            assert client.get_many(["k", "l"]) == {"k": name.encode(), "l": None}


def test_a_fenced_run_without_retries_is_a_replay(cluster):
    def second(txn):
        cluster[0].client.run(lambda txn: "first", id="event")
        txn.put("k", b"second")

    result = cluster[0].client.run(second, id="event", retries=0)
    assert (result.replayed, result.value) == (True, "first")


def test_an_error_in_a_task_group_makes_the_run_a_replay(cluster):
    async def second(txn):
        duplicate(cluster, "event")
        async with asyncio.TaskGroup() as group:
            group.create_task(txn.put("k", b"second"))

    async def main():
        async with aft.aio.AsyncClient(cluster[0].daemon.ipc) as client:
            return await client.run(second, id="event")

    result = asyncio.run(main())
    assert (result.replayed, result.value) == (True, "first")


def test_a_dag_is_a_replay(cluster):
    @dag.function
    def second(txn):
        duplicate(cluster, "event")
        txn.put("k", b"second")

    result = dag.run(lambda: dag.call(second), client=cluster[0].client, id="event", retries=0)
    assert (result.replayed, result.value) == (True, "first")


def test_a_block_is_told_not_to_run_again(cluster):
    def block():
        with cluster[0].client.transaction("event") as txn:
            duplicate(cluster, "event")
            txn.put("k", b"second")

    with pytest.raises(aft.AlreadyCommitted, match="do not run the transaction again"):
        block()


def test_a_join_on_a_third_node_learns_of_the_commit(cluster):
    with cluster[0].client.step(id=aft.new_id(), name="first") as first:
        first.put("k", b"1")
    with cluster[0].client.step(first.token, name="last") as last:
        last.commit()
    # The node may not have heard of the commit yet. Then the store tells it at the commit.
    assert cluster[2].client.finish(first.token, lambda txn: txn.put("k", b"2")).replayed
    assert cluster[2].client.get("k", fresh=True) == b"1"
