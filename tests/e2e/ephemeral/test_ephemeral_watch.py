"""A watcher of an ephemeral sidecar holds the state of one moment, also while others commit."""

from __future__ import annotations

import contextlib
import itertools
import re

import aft
import pytest

from children import SHARED, Stores, relay
from daemon import BINARY


@pytest.mark.parametrize("kind", SHARED)
@pytest.mark.parametrize(("others", "by_prefix"), [(0, True), (1200, True), (600, False)])
def test_no_state_has_a_debit_without_its_credit(
    kind: str, others: int, by_prefix: bool, stores: Stores
) -> None:
    url = stores.url(kind)
    rounds = 6
    targets = [f"account/a{number}" for number in range(rounds)]
    accounts = {f"account/m{number:04}": b"0" for number in range(others)} | {"account/z": b"100"}
    requests, fires_at, transfers = itertools.count(), [], []

    def transfer_twice(request: bytes) -> None:
        if b"account/" not in request or [next(requests)] < fires_at or not fires_at:
            return
        fires_at.clear()
        # The second transfer hides the first one's version of the payer.
        for target in (targets[len(transfers)], "account/y"):
            writer.run(lambda txn: (txn.increment("account/z", -1), txn.increment(target, 1)))  # noqa: B023
        transfers.append(target)

    with (
        aft.start(url, program=BINARY) as writer,
        relay(url, transfer_twice) as slow_url,
        aft.start(slow_url, program=BINARY) as watcher,
    ):
        writer.put_many(accounts | {"account/y": b"0"})
        keys = [*targets, *accounts, "account/y", "account/nudge"]
        copy, nudges = {}, itertools.count()
        for number in range(rounds):
            fires_at.append(next(requests) + 1 + number)
            for changes in watcher.watch(prefix="account/") if by_prefix else watcher.watch(keys):
                copy.update(changes)
                assert sum(int(value or 0) for value in copy.values()) == 100
                if copy.get(targets[number]):
                    break
                # An idle watcher sends no request, and the transfers wait for one.
                writer.put("account/nudge", b"0" * (next(nudges) % 50 + 1))


@pytest.mark.parametrize("kind", SHARED)
def test_a_change_below_a_large_prefix_costs_only_its_key(kind: str, stores: Stores) -> None:
    url, requests = stores.url(kind), []
    with (
        aft.start(url, program=BINARY) as writer,
        relay(url, requests.append) as counted_url,
        aft.start(counted_url, program=BINARY) as watcher,
    ):
        for first in range(0, 20_000, 1000):
            writer.put_many({f"item/{number:05}": b"0" for number in range(first, first + 1000)})
        with contextlib.closing(watcher.watch(prefix="item/")) as states:
            assert len(next(states)) == 20_000
            requests.clear()
            writer.put("item/00007", b"1")
            assert next(states) == {"item/00007": b"1"}
            assert set(re.findall(rb"item/\d+", b"".join(requests))) == {b"item/00007"}
