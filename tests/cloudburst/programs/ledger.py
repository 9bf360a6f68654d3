"""The function of the history test. A key holds a balance, and the operations that have updated it."""

import time

#: Each deployment of the history test has another number here.
VERSION = 0


def post(library, orders, *inputs):
    """Read and write keys. Return what this function and those before it have read."""
    number = orders["number"]
    reads = [read for earlier in inputs for read in earlier["reads"]]
    for verb, key, amount in orders["steps"]:
        if verb in _READERS:
            balance, entries = _READERS[verb](library.get(key))
            reads.append((key, balance, entries))
            time.sleep(orders["pause_s"])
        if verb == "update":
            library.put(key, (balance + amount, (*entries, number)))
        elif verb in ("add", "get and add"):
            library.put(key, {number})
    if orders["raises"]:
        raise ValueError("planned failure")
    versions = {VERSION}.union(*(earlier["versions"] for earlier in inputs))
    # Both branches of a diamond hand on the reads of its source.
    return {"number": number, "reads": sorted(set(reads)), "versions": sorted(versions)}


def _of_ledger(value):
    return value or (0, ())


def _of_set(members):
    return 0, tuple(sorted(members or ()))


def _of_output(value):
    if value is None:
        return 0, ()
    # No operation has the number -1, so the judge refuses an error tuple.
    return 0, (value["number"] if isinstance(value, dict) else -1,)


_READERS = {
    "get": _of_ledger,
    "update": _of_ledger,
    "get set": _of_set,
    "get and add": _of_set,
    "get output": _of_output,
}
