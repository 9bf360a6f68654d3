"""Writes what release 0.6.0 has added to a store. `stored.check_chains_and_jobs` reads the contents.

The arguments are the address of a sidecar, and the strongest isolation level of its store.
"""

import random
import sys

import aft

with aft.Client(sys.argv[1], isolation=sys.argv[2]) as client:
    # Both values wait in the store, and only the second chain commits.
    for name in ("abandoned", "committed"):
        with client.step(id=f"fixture-chain-{name}", name="first", token_chars_max=2000) as txn:
            txn.put(f"chain/{name}", random.Random(6).randbytes(2000))
    client.finish(txn.token, lambda _: None)

    sharing = {} if sys.argv[2] == "read-atomic" else {"shared": True, "limit": 3}
    client.declare_group("bills", "printers", **sharing)
    client.run(lambda txn: txn.emit("bills", b"jammed"))
    messages = client.consume("bills", "printers", auto_ack=False, held=1)
    client.fail(next(messages), delay=3600, error="out of paper")
    messages.close()
    client.pause_group("bills", "printers")
