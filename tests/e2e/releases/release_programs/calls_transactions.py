"""Uses transactions, retries, a chain and asyncio. The argument is the sidecar's address."""

import asyncio
import sys

import aft
import aft.aio

ADDRESS = sys.argv[1]


def transactions(client):
    client.put_many({"a": b"1", "b": b"2"})
    with client.transaction() as txn:
        txn.put("a", txn.get("a") + txn.get("b"))
    with client.transaction(after=txn.token) as reader:
        assert reader.get_many(["a", "missing"]) == {"a": b"12", "missing": None}
    with client.transaction("aborted") as txn:
        txn.put("a", b"never")
        txn.abort()
    assert client.get("a") == b"12"
    assert client.resolve("aborted") is aft.Outcome.ABORTED


def retries(client):
    def append(txn):
        txn.put("once", (txn.get("once") or b"") + b"x")
        return 7

    first, second = client.run(append, id="order-17"), client.run(append, id="order-17")
    assert (first.value, first.replayed, second.replayed) == (7, False, True)
    assert client.resolve("order-17") is aft.Outcome.COMMITTED
    assert aft.transactional(client=client)(append)() == 7
    assert client.get("once") == b"xx"


def several_functions(client):
    with client.step(id="two functions", name="first") as first:
        first.put("first", b"1")
    client.finish(first.token, lambda last: last.put("last", last.get("first") + b"2"))
    assert client.get_many(["first", "last"]) == {"first": b"1", "last": b"12"}


async def with_asyncio():
    async def write(txn):
        await txn.put("async", b"1")

    async with aft.aio.AsyncClient(ADDRESS) as client:
        await client.run(write, id="async")
        assert (await client.run(write, id="async")).replayed
        assert await client.get("async") == b"1"


with aft.Client(ADDRESS) as blocking:
    transactions(blocking)
    retries(blocking)
    several_functions(blocking)
asyncio.run(with_asyncio())
print(aft.__file__)  # noqa: T201
