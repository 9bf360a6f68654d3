"""Writes what release 0.3.0 has added to a store. `stored.check_identities` reads the contents.

The arguments are the address of a sidecar, and the strongest isolation level of its store.
"""

import sys

import aft

with aft.Client(sys.argv[1], isolation=sys.argv[2]) as client:
    client.run(lambda txn: (1, b"tagged"), id="fixture-named", scope="billing", name="bill")
    client.declare_group("letters", "declared", deliveries_max=1_000, dead_letter_topic="failed")
    client.run(lambda txn: txn.emit("letters", b"kept"))
