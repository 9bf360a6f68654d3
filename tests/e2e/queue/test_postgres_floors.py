"""A round leaves few floors: each floor adds to PostgreSQL's log."""

from __future__ import annotations

import contextlib
import gzip

import aft
import pytest

import stored
from children import Stores
from daemon import BINARY

#: The keys with a floor from a commit that has not written them.
ONLY_READ = """
    SELECT DISTINCT encode(key, 'escape') FROM aft.floors AS one
    WHERE key > '' AND key < '\\xfd'
        AND NOT EXISTS (SELECT FROM aft.versions WHERE key = one.key AND "timestamp" = one.floor)"""
#: The keys that get no floor even from a commit that writes them.
OF_DELIVERIES = {
    "_aft.acknowledged/mails/1/g",
    *(f"_aft.groups/.state/mails/g/{kind}/1" for kind in "ckm"),
}
#: Both guard a missing key at the timestamp 7, and write another key or the same one.
COMMITS = {
    "alone": """SELECT aft.find_refusal(
        7, '{{{written}}}', NULL, '{{{read}}}', '{{-1}}', '{{""}}', NULL, NULL, true)""",
    "in a group": """SELECT aft.decide_group(
        '{{id}}', '{{NULL}}', '{{""}}', '{{7}}', '{{""}}', '{{1}}', '{{id.1}}', '{{1}}', '{{NULL}}',
        '{{1}}', '{{{written}}}', '{{""}}', NULL, NULL,
        '{{1}}', '{{{read}}}', '{{-1}}', '{{""}}', '{{false}}')""",
}
READ_NEEDS_FLOOR = {
    "order/1": True,
    "_aft.results/id": True,
    "_aft.groups/.locks/report": True,
    "_aft.messages/mails.delayed/1~d": True,
    "_aft.messages/mails/1": False,
    "_aft.acknowledged/mails/1/g.deliveries": False,
    "_aft.groups/.state/c/m": False,
    **dict.fromkeys(OF_DELIVERIES, False),
    "_aft.groups/.state/mails/g": False,
    "_aft.groups/mails.declared/g": False,
}


@pytest.mark.parametrize("release", [None, "0.4.0", "0.5.0"])
def test_a_delivery_leaves_no_floor_for_what_it_only_reads(stores: Stores, release: str | None) -> None:
    url = stores.url("postgres")
    if release:
        dump = (stored.FIXTURES / release / "postgres-2.sql.gz").read_bytes()
        stores.postgres.load(gzip.decompress(dump).decode())
    with aft.start(url, program=BINARY) as client:
        client.declare_group("parcels", "g", shared=True)
        client.run(lambda txn: [txn.emit("parcels", b"x", key=key) for key in "aab"] and None)
        with contextlib.closing(client.consume("parcels", "g")) as messages:
            assert len(list(messages)) == 3
    assert [key for key in stores.postgres.sql(ONLY_READ).split() if "parcels" in key] == []


@pytest.mark.parametrize("way", COMMITS)
def test_only_keys_of_the_queue_go_without_floors(stores: Stores, way: str) -> None:
    with aft.start(stores.url("postgres"), program=BINARY) as client:
        client.get("any")

    def has_floor(read: str, written: str) -> bool:
        commit = COMMITS[way].format(read=read, written=written)
        return stores.postgres.sql(
            f"BEGIN; UPDATE aft.store SET has_guards = true, late_before = 0; {commit};"
            f" SELECT count(*) FROM aft.floors WHERE key = '{read}' AND floor = 7; ROLLBACK"
        ).endswith("1")

    assert {key: has_floor(key, "other") for key in READ_NEEDS_FLOOR} == READ_NEEDS_FLOOR
    assert {key for key in READ_NEEDS_FLOOR if not has_floor(key, key)} == OF_DELIVERIES
