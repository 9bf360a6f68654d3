"""Uses large tokens, a worker, and the management of groups. The argument is the sidecar's address."""

import contextlib
import os
import sys

import aft


def tokens(client):
    large = os.urandom(20_000)
    with client.step(id="chain", name="first", token_chars_max=2000) as first:
        first.put("chain/large", large)
    assert len(str(first.token)) <= 2000
    with contextlib.suppress(KeyError), client.step(first.token, name="failing") as failing:
        failing.add("chain/sum", 1000)
        raise KeyError
    branches = []
    for amount in (1, 10, 100):
        with client.step(str(first.token), name=f"add {amount}") as branch:
            branch.add("chain/sum", amount)
        branches.append(branch.token)
    client.finish(branches[:2], lambda _: None)
    assert dict(client.items("chain/")) == {"chain/large": large, "chain/sum": b"11"}


def worker(client):
    shop, seen = aft.Worker(client, "shop"), []
    shop.on("pay", threads=2, limit=1, timeout=60, tries=2)(lambda job: seen.append(int(job.payload)))
    client.run(lambda txn: [txn.emit("pay", payload) for payload in (b"30", b"thirty")] and None)
    shop.drain()
    assert seen == [30]
    (dead,) = client.peek("pay", "shop", dead_letters=True)
    assert ["ValueError" in delivery.error for delivery in dead.history] == [True, True]


def management(client):
    client.declare_group("bills", "printers")
    ids = client.run(lambda txn: [txn.emit("bills", b"%d" % number) for number in range(3)]).value
    client.pause_group("bills", "printers")
    assert not list(client.consume("bills", "printers"))
    client.resume_group("bills", "printers")
    assert client.explain("bills", "printers", ids[0]).payload == b"0"
    assert client.drop("bills", "printers", ids[:1]) == 1
    assert client.purge("bills", "printers") == 2


with aft.Client(sys.argv[1]) as blocking:
    tokens(blocking)
    worker(blocking)
    management(blocking)
print(aft.__file__)  # noqa: T201
