"""The Python client on a node that has not heard of the latest commits: the store has the last word."""

import asyncio
import itertools
import pickle

import aft
import aft.aio
import pytest
from aft import dag

from ports import free_offset
from redis_server import Redis


@pytest.fixture
def nodes(start, place):
    """The IPC directories of two nodes on one Redis. They do not gossip."""
    redis = Redis(place).start()
    store = ("--storage", "redis", "--redis-url", redis.url)
    try:
        yield [start(*store, "--port-offset", free_offset(), name=name).ipc for name in "ab"]
    finally:
        redis.kill()


def outdated_keys(nodes):
    """Give keys that have the value b"new". The second node knows their value b"old"."""
    with aft.Client(nodes[0]) as first, aft.Client(nodes[1]) as second:
        for number in itertools.count():
            key = f"k{number}/"
            second.put(key, b"old")
            first.put(key, b"new", expected=b"old")
            yield key


def in_block(scope, use):
    with scope as txn:
        return use(txn)


async def awaited(ipc, key):
    async with aft.aio.AsyncClient(ipc) as client:
        return await client.get(key, fresh=True)


@dag.function
def read(txn, key):
    return txn.get(key)


def refuse_old(txn, key):
    if (value := txn.get(key)) == b"old":
        raise LookupError(key)
    return value


def test_fresh_reads_and_decisions_see_the_latest_commit(nodes):
    ipc = nodes[1]
    with aft.Client(ipc) as client, aft.Client(ipc, fresh=True) as fresh:
        ways = {
            "get": lambda key: client.get(key, fresh=True),
            "get_many": lambda key: client.get_many([key], fresh=True)[key],
            "items": lambda key: dict(client.items(key, fresh=True))[key],
            "asyncio": lambda key: asyncio.run(awaited(ipc, key)),
            "block": lambda key: in_block(client.transaction(fresh=True), lambda txn: txn.get(key)),
            "txn.get": lambda key: in_block(client.transaction(), lambda txn: txn.get(key, fresh=True)),
            "txn.items": lambda key: client.run(lambda txn: dict(txn.items(key, fresh=True))).value[key],
            "run": lambda key: client.run(lambda txn: txn.get(key), fresh=True).value,
            "nested": lambda key: client.run(lambda _: fresh.run(lambda txn: txn.get(key)).value).value,
            "decorator": lambda key: aft.transactional(client=client, fresh=True)(aft.Transaction.get)(
                key
            ),
            "dag": lambda key: dag.run(lambda: dag.call(read, key), client=client, fresh=True).value,
            "client": fresh.get,
            "client's block": lambda key: in_block(fresh.transaction(), lambda txn: txn.get(key)),
            "client's map": lambda key: fresh.map("")[key],
            "serializable": lambda key: (
                client.run(lambda txn: txn.get(key), isolation="serializable").value
            ),
            "error": lambda key: (
                client.run(lambda txn: refuse_old(txn, key), isolation="update-atomic").value
            ),
            "expected": lambda key: client.put(key, b"new", expected=b"new") or b"new",
            "expected in a block": lambda key: in_block(
                client.transaction(), lambda txn: txn.put(key, b"new", expected=b"new") or b"new"
            ),
            "setdefault": lambda key: client.map("").setdefault(key, b"default"),
            # The first step of a DAG whose `run_dag` runs in another process.
            "step": lambda key: in_block(client.step(id=key, name="first"), lambda txn: txn.get(key)),
        }
        seen = {
            name: way(key) for (name, way), key in zip(ways.items(), outdated_keys(nodes), strict=False)
        }
    assert seen == dict.fromkeys(ways, b"new")


def test_a_pickled_client_brings_its_session_to_each_call(nodes, monkeypatch):
    ways = {
        "get": lambda client, key: client.get(key) == b"mine",
        "get_many": lambda client, key: client.get_many([key]) == {key: b"mine"},
        "scan": lambda client, key: list(client.scan(key)) == [key],
        "ttl": lambda client, key: client.ttl(key) is not None,
        "consume": lambda client, key: len(list(client.consume(key, "group"))) == 1,
    }
    for key, sees in ways.items():
        monkeypatch.setenv("AFT_IPC_DIR", str(nodes[0]))
        with aft.Client() as client, client.transaction() as txn:
            txn.put(key, b"mine")
            txn.emit(key, b"mine")
        sent = pickle.dumps(client)
        monkeypatch.setenv("AFT_IPC_DIR", str(nodes[1]))
        with pickle.loads(sent) as received:
            assert sees(received, key), key
