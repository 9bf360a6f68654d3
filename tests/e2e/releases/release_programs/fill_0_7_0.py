"""Writes what release 0.7.0 has added to a store. `stored.check_named_steps` reads the contents.

The arguments are the address of a sidecar, and the strongest isolation level of its store.
"""

import random
import sys

import aft

with aft.Client(sys.argv[1], isolation=sys.argv[2]) as client:
    with client.step(id="fixture-steps", name="reserve", token_chars_max=2000) as first:
        first.put("steps/staged", random.Random(7).randbytes(2000))
    tokens = []
    for name in ("pack", "charge"):
        with client.step(first.token, name=name) as branch:
            # Only a store with isolation levels takes additions.
            if sys.argv[2] == "read-atomic":
                branch.put(f"steps/{name}", b"15")
            else:
                branch.add("steps/revenue", 15, at_most=100)
        tokens.append(branch.token)
    client.finish(tokens, lambda _: "shipped")

    # The abort of a step leaves a note for the other attempts of its id.
    with client.step(id="fixture-aborted-steps", name="reserve") as first:
        first.put("steps/aborted", b"1")
    with client.step(first.token, name="charge") as failing:
        failing.abort()
