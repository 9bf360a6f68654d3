"""The transactions that the rows share, and their keys."""

from __future__ import annotations

import itertools
import os
import random
import uuid
from collections.abc import Iterator
from typing import Final

import aft

KEYS = [f"item/{rank}" for rank in range(1, 1001)]
ACCOUNTS = [f"account/{number}" for number in range(1000)]
VALUE = os.urandom(4096)
PAPER_LEVEL: Final = "read-atomic"
"""The paper's transactions measure its coordination-free protocol, whose commits check no reads."""

_DRAWS = 20_000
"""Keys are drawn ahead, so that the draw is no part of a measured time."""


def popular_keys() -> Iterator[str]:
    """Give keys without end, by Zipf's law."""
    weights = [1 / rank for rank in range(1, len(KEYS) + 1)]
    return itertools.cycle(random.choices(KEYS, weights, k=_DRAWS))


def paper_transaction(client: aft.Client, keys: Iterator[str]) -> None:
    """Run two functions in one transaction. Each writes once and reads twice."""
    with client.transaction(isolation=PAPER_LEVEL) as txn:
        paper_function(txn, keys)
        paper_function(txn, keys)


def paper_function(txn: aft.Transaction, keys: Iterator[str]) -> None:
    """Write once, and read twice."""
    txn.put(next(keys), VALUE)
    txn.get(next(keys))
    txn.get(next(keys))


def paper_in_batches(client: aft.Client, keys: Iterator[str]) -> None:
    """Run the same transaction, with one call for the two reads of each function."""
    with client.transaction(isolation=PAPER_LEVEL) as txn:
        for _ in range(2):
            txn.put(next(keys), VALUE)
            txn.get_many((next(keys), next(keys)))


def paper_as_chain(here: aft.Client, there: aft.Client, keys: Iterator[str]) -> None:
    """Run each of these functions on a sidecar of its own. The token travels as text."""
    with here.step(id=aft.new_id(), name="first", isolation=PAPER_LEVEL, token_chars_max=6000) as first:
        first.put(next(keys), VALUE)
        first.get_many((next(keys), next(keys)))
    with there.step(str(first.token), name="last") as second:
        second.put(next(keys), VALUE)
        second.get_many((next(keys), next(keys)))
        second.commit()


def two_accounts() -> list[str]:
    """Choose the payer and the payee of a transfer."""
    return random.sample(ACCOUNTS, 2)


def new_id() -> str:
    """Name a transfer, as the id of an event would."""
    return uuid.uuid4().hex


def _pay(txn: aft.Transaction) -> None:
    payer, payee = two_accounts()
    balances = {key: int(value or 0) for key, value in txn.get_many((payer, payee)).items()}
    txn.put_many({payer: b"%d" % (balances[payer] - 1), payee: b"%d" % (balances[payee] + 1)})


def transfer(client: aft.Client) -> None:
    """Move one unit between two accounts, and lose no update."""
    client.run(_pay, isolation="update-atomic")


def transfer_once(client: aft.Client) -> None:
    """Do the same, once under a new id."""
    client.run(_pay, id=new_id(), isolation="update-atomic")
