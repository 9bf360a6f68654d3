"""A read costs what it reads, however large the commit is that wrote its keys, and it stays atomic."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator

import aft
import psycopg
import pytest

from children import SHARED, STORES, Stores, options_of, relay
from daemon import BINARY, Daemon, until

KEYS = 20_000
#: The record of 20,000 keys has more than 240,000 bytes.
BYTES_MAX = 12_000
#: Look-ups omit the record of a commit with these keys.
FILLER = {f"filler/{number:04}": b"v" for number in range(500)}
#: The collector reads the log, once for all processes.
NO_COLLECTOR = ["--collect-garbage=false"]


def load(client: aft.Client, prefix: str, count: int = KEYS) -> None:
    """Write the keys in one commit."""
    values = {f"{prefix}/{number:05}": b"%d" % number for number in range(count)}
    client.run(lambda txn: txn.put_many(values), deadline=120)


@contextlib.contextmanager
def metered(url: str) -> Iterator[tuple[str, Callable[[Callable[[], object]], int]]]:
    """The URL of a relay, and a function that counts the bytes which the store sends during a call."""
    sizes: list[int] = []

    def bytes_of(work: Callable[[], object]) -> int:
        sizes.clear()
        work()
        return sum(sizes)

    with relay(url, before_reply=lambda data: sizes.append(len(data))) as relayed:
        yield relayed, bytes_of


def old_then_new_then_missing(txn: aft.Transaction) -> None:
    assert [txn.get(key) for key in ("old", "a/00007", "none", "b/00008")] == [b"old", b"7", None, b"8"]


def two_pages(txn: aft.Transaction) -> None:
    assert [len(list(txn.items(prefix, limit=10))) for prefix in ("a/", "b/")] == [10, 10]


READS: dict[str, Callable[[aft.Client], object]] = {
    "get": lambda client: client.get("a/00001"),
    "get of several": lambda client: client.get_many(["a/00002", "b/00002", "old", "none"]),
    "transaction": lambda client: client.run(old_then_new_then_missing),
    "page": lambda client: list(client.items("a/1", limit=20)),
    "page in reverse": lambda client: list(client.items("a/", limit=20, reverse=True)),
    "pages of two commits": lambda client: client.run(two_pages),
    "increment": lambda client: client.increment("a/00003", 1),
    "put": lambda client: client.put("a/00004", b"new"),
}


@pytest.mark.parametrize("kind", SHARED)
def test_a_new_process_reads_few_bytes_after_a_large_commit(
    stores: Stores, start: Callable[..., Daemon], kind: str
) -> None:
    url, costs = stores.url(kind), {}
    with aft.start(url, program=BINARY) as writer:
        writer.put("old", b"old")
        load(writer, "a")
        load(writer, "b", 2_000)
    with metered(url) as (relayed, bytes_of):
        for name, read in READS.items():
            with aft.start(relayed, program=BINARY, flags=NO_COLLECTOR) as child:
                costs[name] = bytes_of(lambda read=read, child=child: read(child))
        # Its log is too long to be read, and it sweeps nothing meanwhile.
        with aft.Client(start(*options_of(relayed), "--sweep-each", "1h").ipc) as daemon:
            for name, read in READS.items():
                costs[f"{name} of a daemon"] = bytes_of(lambda read=read: read(daemon))
    assert max(costs.values()) < BYTES_MAX, costs


@pytest.mark.parametrize("kind", SHARED)
def test_a_message_of_a_large_commit_costs_few_bytes(stores: Stores, kind: str) -> None:
    def write(txn: aft.Transaction) -> None:
        txn.put_many({f"order/{number:05}": b"x" for number in range(KEYS)})
        for _ in range(500):
            txn.emit("mails", b"x")

    url = stores.url(kind)
    with aft.start(url, program=BINARY) as shop:
        shop.declare_group("mails", "sender", shared=True)
        shop.run(write, deadline=120)
    with (
        metered(url) as (relayed, bytes_of),
        aft.start(relayed, program=BINARY, flags=NO_COLLECTOR) as worker,
        contextlib.closing(worker.consume("mails", "sender", wait=120)) as messages,
    ):

        def handle() -> None:
            message = next(messages)
            with worker.transaction() as txn:
                txn.ack(message)
                txn.increment("sent", 1)

        # The first message also pays for the calls that build the ready list.
        first, later = bytes_of(handle), [bytes_of(handle) for _ in range(10)]
        assert first < 3 * BYTES_MAX
        assert max(later) < BYTES_MAX, later
        assert worker.get("sent") == b"11"


@contextlib.contextmanager
def reader_and_writer(url: str) -> Iterator[tuple[aft.Client, aft.Client]]:
    """Two clients. That of an embedded store keeps no key in its index, so that it must look keys up."""
    flags = [] if "://" in url else ["--index-keys-max=1"]
    with aft.start(url, program=BINARY, flags=flags) as reader, aft.start(url, program=BINARY) as writer:
        yield reader, writer


@pytest.mark.parametrize("kind", STORES)
def test_earlier_reads_hide_a_large_commit(stores: Stores, kind: str) -> None:
    first_reads: dict[str, Callable[[aft.Transaction, str], object]] = {
        "older": lambda txn, name: txn.get(f"{name}/old"),
        "missing": lambda txn, name: txn.get(f"{name}/new/key"),
        "unlisted": lambda txn, name: list(txn.scan(f"{name}/new/")),
    }
    with reader_and_writer(stores.url(kind)) as (reader, writer):
        for name, first_read in first_reads.items():
            old = {f"{name}/old": b"old", f"{name}/later": b"old"}
            writer.put_many(old)
            with reader.transaction() as txn:
                first_read(txn, name)
                writer.put_many(FILLER | dict.fromkeys([*old, f"{name}/new/key"], b"new"))
                assert txn.get(f"{name}/later") == b"old", name


@pytest.mark.parametrize("kind", STORES)
def test_a_large_commit_that_wrote_no_earlier_read_is_seen(stores: Stores, kind: str) -> None:
    with reader_and_writer(stores.url(kind)) as (reader, writer):
        writer.put("hot", b"old")
        with reader.transaction() as txn:
            assert (txn.get("hot"), txn.get("none"), list(txn.scan("empty/"))) == (b"old", None, [])
            writer.put_many(FILLER)
            assert txn.get("filler/0001") == b"v"
            # Now the latest version of a key no longer tells whether the large commit wrote it.
            writer.put_many(FILLER | {"other": b"v"})
            writer.put("hot", b"new")
            assert txn.get("other") in (b"v", None)
            assert txn.get("hot") == b"old"


@pytest.mark.parametrize("kind", STORES)
def test_a_large_commit_keeps_its_deletions_and_lifetimes(stores: Stores, kind: str) -> None:
    def write(txn: aft.Transaction) -> None:
        txn.put_many(FILLER)
        txn.delete("deleted")
        txn.put("brief", b"v", ttl=0.2)
        txn.put("lasting", b"v", ttl=3_600)

    with reader_and_writer(stores.url(kind)) as (reader, writer):
        writer.put("deleted", b"old")
        writer.run(write)
        until(lambda: reader.get("brief") is None)
        assert [reader.get(key) for key in ("deleted", "lasting", "filler/0000")] == [None, b"v", b"v"]


def test_redis_summarizes_the_commit_of_an_older_release_after_one_read(stores: Stores) -> None:
    url = stores.url("redis")
    assert stores.redis
    with aft.start(url, program=BINARY) as writer:
        load(writer, "a", 2_000)
    assert stores.redis.cli("DEL", "aft:{0}:summaries") == "1"
    with metered(url) as (relayed, bytes_of), aft.start(relayed, program=BINARY) as reader:
        assert bytes_of(lambda: reader.get("a/00001")) > BYTES_MAX
        until(lambda: bytes_of(lambda: reader.get("a/00002")) < 1_000)
        assert reader.get("a/00002") == b"2"


@pytest.mark.parametrize("isolation", ["read committed", "serializable"])
def test_postgres_frees_a_ready_list_before_its_look_up(stores: Stores, isolation: str) -> None:
    """The answer comes after the look-up, so no lock waits for a frozen client."""
    url = stores.url("postgres")
    default = f"-c default_transaction_isolation={isolation}".replace("read ", "read\\ ")
    with aft.start(url, program=BINARY) as client:
        client.declare_group("jobs", "g", shared=True)
        client.run(lambda txn: [txn.emit("jobs", b"job") for _ in range(50)] and None)
        with contextlib.closing(client.consume("jobs", "g")) as messages:
            next(messages)
    digest = stores.postgres.sql("SELECT list FROM aft.ready_lists")
    now_ms = stores.postgres.sql("SELECT used_ms + 1 FROM aft.ready_lists")
    pick = (
        f"'{digest}', 'jobs', 'g', 'take', true, {now_ms}, 5, 0, '{{}}', '{{}}', '{{}}', '{{}}', '{{}}'"
    )
    call = f"CALL aft.pick_and_look_up({pick}, '{{}}', 5, 1000, 4096{', NULL' * 13})"
    with psycopg.connect(url, autocommit=True, options=default) as worker, psycopg.connect(url) as other:
        other.execute("LOCK TABLE aft.outcomes")
        picking = threading.Thread(target=worker.execute, args=[call])
        picking.start()
        locks = f"SELECT count(*) FROM pg_locks WHERE pid = {worker.info.backend_pid} AND "
        until(lambda: stores.postgres.sql(locks + "NOT granted") == "1")
        advisory = stores.postgres.sql(locks + "locktype = 'advisory'")
        other.rollback()
        picking.join()
    assert advisory == "0"
