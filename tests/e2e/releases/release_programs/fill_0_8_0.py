"""Writes what release 0.8.0 has added to a store. `stored.check_aborted_attempts` reads the contents.

The arguments are the address of a sidecar, and the strongest isolation level of its store.
The sidecar itself adds the identity of the store.
"""

import sys

import aft

with aft.Client(sys.argv[1], isolation=sys.argv[2]) as client:
    with client.step(id="fixture-stragglers", name="reserve") as first:
        first.put("stragglers/first", b"1")
    # An abort in the first attempt also ends the retry that has begun.
    with client.step(first.token, name="cancel") as straggler:
        with client.step(id="fixture-stragglers", name="reserve") as failing:
            failing.abort()
        with client.step(id="fixture-stragglers", name="reserve") as retry:
            retry.put("stragglers/retry", b"1")
        straggler.abort()
