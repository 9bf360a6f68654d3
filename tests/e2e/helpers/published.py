"""The transactions of docs/performance.md, for the tests that count what they cost a sidecar."""

import subprocess
import uuid
from concurrent.futures import ThreadPoolExecutor

import aft

from cluster import at, on_this_machine
from daemon import BINARY, until

VALUE = b"v" * 4096
KEYS = dict.fromkeys("abcdef", VALUE)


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


def sixteen_at_once(client, times):
    """Run the paper's transaction in 16 threads. Each has a connection of its own meanwhile."""
    options = {"isolation": "read-atomic", "deadline": 120}
    with ThreadPoolExecutor(16) as threads:
        list(threads.map(lambda _: client.run(one_by_one, **options), range(times)))


def transfer_under_an_id(client, keys=()):
    client.run(transfer, id=uuid.uuid4().hex, isolation="update-atomic", keys=keys)


def options_for_two_nodes(stores, place):
    key = place / "cluster.pem"
    subprocess.run([BINARY, "keys", "new", key], check=True, capture_output=True)
    (here, _), (there, _) = on_this_machine(2)
    shared = [*options_for(stores, "redis"), "--peer", f"{here},{there}", "--cluster-key", str(key)]
    return [[*shared, *at(node), "--gossip-interval", "1s"] for node in (here, there)]


def chain(first, second):
    """Run two functions on two nodes, until their transaction commits."""

    def has_committed():
        try:
            with first.step(id=aft.new_id(), name="first", token_chars_max=6000) as one:
                one.put("e", VALUE)
            with second.step(one.token, name="last") as two:
                two.put("f", two.get("e"))
                two.commit()
        except aft.RetryableError:
            return False
        return True

    until(has_committed, 120)
