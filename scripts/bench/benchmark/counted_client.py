"""The client whose instructions `instructions.py` counts. The arguments are a store and a program.

Each line of the input names a work and a number of calls. An empty line answers when they are done.
The works use only calls of release 0.6.0, so that PYTHONPATH can name that client.
"""

from __future__ import annotations

import contextlib
import itertools
import random
import sys
from collections.abc import Callable, Iterator

import aft

from benchmark import work

KEYS = work.KEYS[:35]
RETRIES = 10


def _with_retries(call: Callable[[], object]) -> object:
    """Under valgrind, the first run of any code is so slow that a request can miss its deadline."""
    for _ in range(RETRIES):
        with contextlib.suppress(aft.RetryableError, aft.OutcomeUnknown):
            return call()
    return call()


def _pass_messages(client: aft.Client) -> Iterator[aft.Message]:
    client.declare_group("jobs", "workers", shared=True)
    deliveries = client.consume("jobs", "workers", wait=60)

    def send() -> None:
        with client.transaction() as txn:
            txn.put(f"job/{work.new_id()}", bytes(100))
            txn.emit("jobs", bytes(100))

    while True:
        _with_retries(send)
        yield next(deliveries)


def main(url: str, program: str) -> None:
    """Obey the input until it ends."""
    random.seed(0)
    flags = ["--log=error", f"--{url.partition(':')[0]}-timeout=30s"]
    with (
        aft.start(url, program=program, flags=flags, deadline=120) as here,
        aft.start(url, program=program, flags=flags, deadline=120) as there,
    ):
        for key in KEYS:
            there.put(key, work.VALUE)
        # Few accounts, so that the counted transfers find values.
        del work.ACCOUNTS[10:]
        keys = itertools.cycle(KEYS)
        works: dict[str, Callable[[], object]] = {
            "chain": lambda: work.paper_as_chain(here, there, keys),
            "transfer": lambda: work.transfer_once(there),
            "message": _pass_messages(there).__next__,
        }
        for name, calls in map(str.split, sys.stdin):
            for _ in range(int(calls)):
                _with_retries(works[name])
            print(flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
