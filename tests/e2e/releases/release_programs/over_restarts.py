"""Runs functions while their sidecar restarts. The argument is the address of the sidecar.

The program prints "kill" or "terminate" to ask for a restart, and goes on when it has read a line.
"""

import asyncio
import sys

import aft
import aft.aio

ADDRESS = sys.argv[1]


class Restart:
    """Restarts the sidecar at the first call only."""

    def __init__(self, how="kill"):
        self.how, self.calls = how, 0

    def __call__(self):
        self.calls += 1
        if self.calls == 1:
            print(self.how, flush=True)  # noqa: T201
            sys.stdin.readline()


def append(txn, key):
    txn.put(key, (txn.get(key) or b"") + b"x")


def before_the_commit(client, key, **options):
    restart = Restart()
    client.run(lambda txn: (append(txn, key), restart(), None)[-1], **options)
    assert (client.get(key), restart.calls) == (b"x", 2), key


def between_two_requests(client):
    restart = Restart()
    client.run(lambda txn: (append(txn, "early"), restart(), append(txn, "late")))
    assert client.get_many(["early", "late"]) == {"early": b"x", "late": b"x"}


def without_writes(client):
    restart = Restart()
    assert client.run(lambda txn: (txn.get("early"), restart())[0]).value == b"x"


def between_two_runs(client):
    client.run(lambda txn: append(txn, "replayed"), id="replayed")
    Restart("terminate")()
    assert client.run(lambda txn: append(txn, "replayed"), id="replayed").replayed
    assert client.get("replayed") == b"x"


async def with_asyncio():
    restart = Restart()

    async def write(txn):
        await txn.put("async", (await txn.get("async") or b"") + b"x")
        restart()

    async with aft.aio.AsyncClient(ADDRESS) as client:
        await client.run(write)
        assert (await client.get("async"), restart.calls) == (b"x", 2)


with aft.Client(ADDRESS) as blocking:
    before_the_commit(blocking, "without an id")
    before_the_commit(blocking, "with an id", id="named")
    between_two_requests(blocking)
    without_writes(blocking)
    between_two_runs(blocking)
asyncio.run(with_asyncio())
print(aft.__file__)  # noqa: T201
