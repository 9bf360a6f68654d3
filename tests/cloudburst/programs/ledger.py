"""The function of the history test. A key holds a balance, and the operations that have updated it."""

import time


def post(library, orders, *inputs):
    """Read and update keys. Return what this function and those before it have read."""
    reads = [read for earlier in inputs for read in earlier["reads"]]
    for key, amount in orders["steps"]:
        balance, entries = library.get(key) or (0, ())
        reads.append((key, balance, entries))
        time.sleep(orders["pause_s"])
        if amount is not None:
            library.put(key, (balance + amount, (*entries, orders["number"])))
    if orders["raises"]:
        raise ValueError("planned failure")
    # Both branches of a diamond hand on the reads of its source.
    return {"reads": sorted(set(reads))}
