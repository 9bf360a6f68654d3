"""Scans have two bounds and two directions."""

from __future__ import annotations

import functools
import itertools

import newest_orders
import pytest

import aft
import aft.aio
from aft._flows.running import scans
from tests.world import World

KEYS = [f"k/{number}" for number in range(6)]


def test_bounds_keep_their_meaning_in_reverse(world: World) -> None:
    client = world.client
    client.put_many(dict.fromkeys(["j", *KEYS, "l"], b""))
    for low, high, limit in itertools.product((None, "k/1"), (None, "k/0", "k/45"), (None, 2)):
        inside = [key for key in KEYS if (low or "") < key < (high or "z")]
        scan = functools.partial(client.scan, "k/", start_after=low, end_before=high, limit=limit)
        assert (list(scan()), list(scan(reverse=True))) == (inside[:limit], inside[::-1][:limit])


def test_pages_continue_downwards(world: World) -> None:
    keys = [f"k/{number:04d}" for number in range(scans.PAGE_KEYS + 5)]
    world.client.put_many(dict.fromkeys(keys, b""))

    async def use(client: aft.aio.AsyncClient) -> list[str]:
        return [key async for key, _ in client.items("k/", start_after=keys[0], reverse=True)]

    assert world.awaited(use) == keys[:0:-1]


@pytest.mark.parametrize(("other", "conflicts"), [("k/9", True), ("k/0a", False)])
def test_a_range_shows_own_writes_and_is_guarded(world: World, other: str, conflicts: bool) -> None:
    client, writes = world.client, [other]
    client.put_many(dict.fromkeys(KEYS, b""))

    def work(txn: aft.Transaction) -> None:
        txn.put("k/6", b"")
        txn.delete("k/5")
        assert list(txn.scan("k/", reverse=True, limit=2)) in (["k/6", "k/4"], ["k/9", "k/6"])
        if writes:
            client.put(writes.pop(), b"")

    assert client.run(work, isolation="serializable").attempts == 1 + conflicts


def test_the_recipe_pages_through_the_newest_orders(world: World) -> None:
    for item in range(12):
        world.client.run(functools.partial(newest_orders.place_order, customer="ada", item=str(item)))
    first = newest_orders.newest(world.client, "ada")
    second = newest_orders.newest(world.client, "ada", before=list(first)[-1])
    assert [int(item) for item in (*first.values(), *second.values())] == list(range(11, -1, -1))


def test_wrong_bounds_are_refused(client: aft.Client) -> None:
    with pytest.raises(aft.InvalidRequest, match="end_before is 'x'"):
        client.scan("k/", end_before="x")
    with pytest.raises(aft.WrongType, match="reverse must be"):
        client.scan(reverse="no")
