"""Runs one function of a chain for each token on the standard input, and prints the next token."""

import sys

import aft

client = aft.Client(sys.argv[1])
for line in sys.stdin:
    with client.step(line.strip(), name="middle") as txn:
        txn.increment("functions")
    print(txn.token, flush=True)  # noqa: T201
