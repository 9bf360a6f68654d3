"""A command that only reads changes nothing, and what others add belongs to the store's owner."""

from __future__ import annotations

import contextlib
import gzip
import subprocess
from collections.abc import Iterator

import aft
import pytest

import stored
from children import Stores
from daemon import BINARY, run
from postgres_server import Postgres

LOOKS = [("get", "k"), ("scan",), ("queue",), ("locks",), ("txns",), ("health",), ("explain", "k")]
OWNERS = """
    SELECT string_agg(DISTINCT owner::regrole::text, ',') FROM (
        SELECT relowner FROM pg_class WHERE relnamespace = 'aft'::regnamespace
        UNION SELECT proowner FROM pg_proc WHERE pronamespace = 'aft'::regnamespace
    ) AS objects (owner)"""
#: Makes a store what version 0.5.0 leaves, as far as later versions use it.
DROP_EXCERPTS = "DROP ROUTINE aft.pick_and_look_up, aft.look_up, aft.look_up_page, aft.read_survey"


@pytest.fixture
def server() -> Iterator[Postgres]:
    """A server on which the user `shop` owns a store of version 0.4.0."""
    with contextlib.closing(Postgres()) as server:
        server.start().sql("CREATE ROLE shop LOGIN; GRANT CREATE ON DATABASE postgres TO shop")
        released = gzip.decompress((stored.FIXTURES / "0.4.0/postgres-2.sql.gz").read_bytes())
        server.load("SET ROLE shop;" + released.decode())
        yield server


def look_at(url: str) -> None:
    for command in LOOKS:
        done = run(*command, "--store", url)
        # The key may be missing.
        assert done.returncode in (0, 3), (command, done.stderr)


def test_looks_leave_postgres_as_it_is(server: Postgres) -> None:
    # No call can read a restored store until its log has new numbers.
    server.sql("UPDATE aft.store SET log_base = 1000000")
    before = server.dump()
    look_at(server.url)
    assert server.dump() == before


def test_looks_leave_an_empty_redis_empty(stores: Stores) -> None:
    look_at(stores.url("redis"))
    assert stores.redis
    assert stores.redis.cli("KEYS", "*") == ""


def test_what_an_administrator_adds_belongs_to_the_owner(server: Postgres) -> None:
    assert run("put", "--store", server.url, "k", "v").returncode == 0
    assert server.sql("SELECT to_regclass('aft.ready') IS NOT NULL") == "t"
    assert server.sql(OWNERS) == "shop"
    subprocess.run(["pg_dump", "--schema=aft", server.url_of("shop")], capture_output=True, check=True)
    # Version 0.5.0 has left its additions to the administrator.
    server.sql(f"{DROP_EXCERPTS}; ALTER TABLE aft.ready OWNER TO postgres")
    assert run("put", "--store", server.url, "k", "v").returncode == 0
    assert server.sql(OWNERS) == "shop"


def test_a_guest_uses_the_ready_lists_of_a_store_that_lacks_the_last_amendment(server: Postgres) -> None:
    assert run("put", "--store", server.url_of("shop"), "k", "v").returncode == 0
    server.sql(f"{DROP_EXCERPTS}; CREATE ROLE guest LOGIN; GRANT USAGE ON SCHEMA aft TO guest")
    server.sql("GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA aft TO guest")
    with aft.start(server.url_of("guest"), program=BINARY) as client:
        client.declare_group("mails", "g", shared=True)
        client.run(lambda txn: [txn.emit("mails", b"x") for _ in range(100)] and None)
        with contextlib.closing(client.consume("mails", "g")) as messages:
            assert next(messages).payload == b"x"
        client.put_many({f"key/{number:04}": b"v" for number in range(500)})
        with client.transaction() as txn:
            assert (txn.get("k"), txn.get("key/0001"), len(list(txn.scan("key/")))) == (b"v", b"v", 500)
    assert server.sql("SELECT count(*) FROM aft.ready_lists WHERE topic = 'mails'") == "1"
