"""Writes what release 0.2.0 has added to a store. `stored.check_additions` reads the contents.

The arguments are the address of a sidecar, and the strongest isolation level of its store.
"""

import sys

import aft

DAY = 86_400


def order(txn):
    txn.put("k/ordered", b"lamp")
    txn.emit("orders", b"second")
    return {"number": 17, "items": ["lamp"]}


with aft.Client(sys.argv[1], isolation=sys.argv[2]) as client:
    with client.transaction() as txn:
        txn.put_many({"k/kept": b"1", "k/deleted": b"2", "k/again": b"3"})
        txn.put("k/lives", b"4", ttl=99 * 365 * DAY)
        txn.put("k/expired", b"5", ttl=DAY)
        txn.emit("orders", b"first")
    client.run(lambda txn: txn.delete_many(["k/deleted", "k/again"]))
    client.run(lambda txn: txn.put("k/again", b"6"))
    client.run(order, id="fixture-result", fingerprint="lamp")
    assert client.get("k/expired") == b"5"
