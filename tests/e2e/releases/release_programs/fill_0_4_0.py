"""Writes what release 0.4.0 has added to a store. `stored.check_queue_and_locks` reads the contents.

The arguments are the address of a sidecar, and the strongest isolation level of its store.
"""

import dataclasses
import sys

import aft

DAY = 86_400


@dataclasses.dataclass
class Receipt:
    total: int


has_isolation = sys.argv[2] != "read-atomic"
with aft.Client(sys.argv[1], isolation=sys.argv[2]) as client:
    client.run(lambda txn: Receipt(txn.put("paid", b"5") or 5), id="fixture-typed", returns=Receipt)
    client.declare_group("jobs", "workers", shared=has_isolation, pause=2, pause_max=20)
    with client.transaction() as txn:
        txn.emit("jobs", b"handled")
    assert [message.payload for message in client.consume("jobs", "workers")] == [b"handled"]
    with client.transaction() as txn:
        txn.emit("jobs", b"delayed", delay=DAY)
        txn.emit("jobs", b"keyed", key="customer")
        cancelled = txn.emit("jobs", b"cancelled", delay=DAY)
    client.run(lambda txn: txn.cancel("jobs", cancelled))

    client.declare_group("prints", "printer", deliveries_max=1, dead_letter_topic="jammed")
    client.run(lambda txn: txn.emit("prints", b"dead"))
    for _ in client.consume("prints", "printer"):
        break

    if has_isolation:
        with client.lock("fixture-lock", wait=0) as lock:
            client.run(lambda txn: txn.put("fixture-lock", b"%d" % lock.token), lock=lock)
