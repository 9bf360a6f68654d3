"""PostgreSQL's ready lists beside other transactions, after a crash, and on a copy."""

from __future__ import annotations

import contextlib
import itertools
import time
from collections.abc import Iterator

import aft
import psycopg
import pytest

from children import Stores
from daemon import BINARY
from postgres_server import Postgres
from ready_list import ReadyList

NUMBERS = itertools.count(time.time_ns() - 3_600_000_000_000, 100_000)


def new_ids(count: int, tags: bytes = b"") -> list[bytes]:
    end = tags + b"~01234567" if tags else b"-01234567"
    return [b"%020d-000000%b" % (next(NUMBERS), end) for _ in range(count)]


@pytest.fixture
def jobs(stores: Stores) -> Iterator[ReadyList]:
    with aft.start(stores.url("postgres"), program=BINARY) as client:
        client.get("any")
    with ReadyList.of_group(stores.postgres, "jobs", "g") as ready:
        assert ready.take() == []
        yield ready


def snapshot(stores: Stores, isolation: str = "REPEATABLE READ") -> psycopg.Connection:
    database = stores.stack.enter_context(psycopg.connect(stores.postgres.url))
    database.execute(f"SET TRANSACTION ISOLATION LEVEL {isolation}")
    database.execute("SELECT 1")
    return database


def counted_take(jobs: ReadyList, limit: int) -> tuple[list[bytes], int]:
    """Take messages, and count the entries of the lists' indexes that the server reads for that."""
    count = (
        "SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class"
        " WHERE relnamespace = 'aft'::regnamespace AND relname LIKE 'ready%'"
    )
    # The server reports its counters between transactions.
    with jobs.database.transaction():
        [(before,)] = jobs.database.execute(count)
        taken = jobs.take(limit)
        [(after,)] = jobs.database.execute(count)
    return taken, after - before


def entries_read(jobs: ReadyList, tags: bytes) -> int:
    """The entries that one message and an empty poll make the server read."""
    total = 0
    jobs.send(new_ids(1, tags))
    for expected in (1, 0):
        taken, entries = counted_take(jobs, expected)
        assert len(taken) == expected
        jobs.acknowledge(taken)
        total += entries
    return total


@pytest.mark.parametrize(
    ("tags", "backlog"),
    [(b"", 0), (b"", 2000), (b"~kone", 0), (b"~d", 0)],
    ids=["plain", "backlog", "keyed", "delayed"],
)
def test_a_pick_beside_an_open_snapshot_skips_the_handled_messages(
    stores: Stores, jobs: ReadyList, tags: bytes, backlog: int
) -> None:
    # One old message stays with its consumer.
    jobs.send(new_ids(1, b"~kother"))
    assert len(jobs.take()) == 1
    jobs.send(new_ids(backlog))
    snapshot(stores)
    for _ in range(10):
        ids = new_ids(100, tags)
        jobs.send(ids)
        jobs.acknowledge({*jobs.take(100), *([] if backlog else ids)})
    jobs.take(0)
    assert entries_read(jobs, tags) < 400


@pytest.mark.parametrize("count", [999, 1000, 2000])
def test_an_empty_poll_skips_the_changes_of_the_last_commit(
    stores: Stores, jobs: ReadyList, count: int
) -> None:
    # One pick takes 1,000 changes in, and cannot tell whether these were all.
    snapshot(stores)
    jobs.send(new_ids(count))
    jobs.take(0)
    assert counted_take(jobs, 0)[1] < 100


def test_a_change_that_commits_after_later_ones_is_taken_in(stores: Stores, jobs: ReadyList) -> None:
    late, *others = new_ids(1501)
    slow = snapshot(stores, "READ COMMITTED")
    jobs.send([late], slow)
    # These are more than one pick takes in.
    jobs.send(others)
    assert jobs.take(2000) == others
    slow.commit()
    assert jobs.take() == [late]


@pytest.mark.parametrize("isolation", ["REPEATABLE READ", "SERIALIZABLE"])
def test_a_commit_with_an_old_snapshot_reaches_a_new_list(
    stores: Stores, jobs: ReadyList, isolation: str
) -> None:
    ids, old = new_ids(2), snapshot(stores, isolation)
    with ReadyList.of_group(stores.postgres, "jobs", "new") as new:
        assert new.take() == []
        jobs.send(ids, old)
        assert stores.postgres.sql("SELECT count(*) FROM pg_locks WHERE mode = 'SIReadLock'") == "0"
        old.commit()
        assert (new.inspect(), jobs.take(), new.take()) == ((None, True), ids, ids)


def test_a_sweep_empties_only_the_inbox_of_a_topic_without_lists(
    stores: Stores, jobs: ReadyList
) -> None:
    ids, sender = new_ids(3), snapshot(stores)
    with ReadyList.of_group(stores.postgres, "quiet", "g") as quiet:
        for ready in (jobs, quiet):
            ready.send(ids, sender)
        sender.commit()
        assert (
            stores.postgres.sql("SELECT aft.ready_sweep(); SELECT count(*) FROM aft.ready_changes")
            == "3"
        )
        assert (jobs.take(), quiet.take()) == (ids, ids)


def test_replicated_rows_reach_the_list(stores: Stores, jobs: ReadyList) -> None:
    ids = new_ids(2)
    with psycopg.connect(
        stores.postgres.url, options="-c session_replication_role=replica"
    ) as subscriber:
        jobs.send(ids, subscriber)
    assert jobs.take() == ids


def test_an_inspection_neither_writes_nor_waits_for_a_pick(stores: Stores, jobs: ReadyList) -> None:
    first, second = new_ids(2)
    jobs.send([first])
    assert jobs.take(0) == []
    with ReadyList.of_group(stores.postgres, "jobs", "g") as operator, jobs.database.transaction():
        operator.database.execute("SET default_transaction_read_only = on")
        assert jobs.take() == [first]
        assert operator.inspect() == (first, False)
        with psycopg.connect(stores.postgres.url) as sender:
            jobs.send([second], sender)
        assert operator.inspect() == (first, True)


def test_a_lane_goes_on_after_its_first_entry_was_lost(jobs: ReadyList) -> None:
    first, second, third = new_ids(3, b"~kone")
    jobs.send([first, second, third])
    assert jobs.take() == [first]
    jobs.database.execute("DELETE FROM aft.ready WHERE id = %s", [first])
    jobs.acknowledge([first])
    assert jobs.take(verdicts=[(third, 0, "gone")]) == [second]


def test_a_crash_empties_the_lists_and_loses_no_message() -> None:
    with contextlib.closing(Postgres()) as server:
        with aft.start(server.start().url, program=BINARY, deadline=60) as client:
            client.declare_group("jobs", "g", shared=True)
            for number in range(4):
                client.run(lambda txn, number=number: txn.emit("jobs", b"%d" % number, key="k"))
            with contextlib.closing(client.consume("jobs", "g", auto_ack=False)) as messages:
                client.ack(next(messages))
        server.kill()
        assert server.start().sql("SELECT count(*) FROM aft.ready_lists") == "0"
        with aft.start(server.url, program=BINARY, deadline=60) as client:
            assert [message.payload for message in client.consume("jobs", "g")] == [b"1", b"2", b"3"]


def test_a_pick_beside_an_open_write_skips_the_earlier_changes(stores: Stores, jobs: ReadyList) -> None:
    snapshot(stores, "READ COMMITTED").execute("CREATE TABLE unfinished ()")
    # The server chooses another plan for a table with a few rows than for an empty one.
    jobs.send(new_ids(1))
    jobs.database.execute("DISCARD PLANS")
    for _ in range(10):
        jobs.send(new_ids(50))
        jobs.acknowledge(jobs.take())
    jobs.take(0)
    assert entries_read(jobs, b"") < 400
