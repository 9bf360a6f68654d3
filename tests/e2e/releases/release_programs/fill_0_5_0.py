"""Writes what release 0.5.0 has added to a store. `stored.check_pools` reads the contents.

The arguments are the address of a sidecar, and the strongest isolation level of its store.
"""

import sys

import aft

with aft.Client(sys.argv[1], isolation=sys.argv[2]) as client:
    client.declare_group("mails", "senders", shared=sys.argv[2] != "read-atomic")
    with client.transaction() as txn:
        for payload in (b"acknowledged", b"failed", b"waiting"):
            txn.emit("mails", payload)
    messages = client.consume("mails", "senders", auto_ack=False, held=1)
    client.ack(next(messages))
    client.fail(next(messages), delay=3600)
    messages.close()
