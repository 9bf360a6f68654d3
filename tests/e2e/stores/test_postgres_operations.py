"""Sidecars on a PostgreSQL with failovers, publications, long transactions and other defaults."""

from __future__ import annotations

import contextlib
import gzip
import os
import re
import signal
import socket
import subprocess
from collections.abc import Callable, Iterator

import aft
import pytest

import stored
from daemon import Daemon, run, until
from new_server import new_server_noticed_by
from postgres_server import Postgres
from wire import Raw

IDENTITY = "SELECT relreplident FROM pg_class WHERE oid = 'aft.range_floors'::regclass"


@pytest.fixture
def serve() -> Iterator[Callable[..., Postgres]]:
    """Start servers that end with the test."""
    with contextlib.ExitStack() as servers:

        def make(*settings: str) -> Postgres:
            server = Postgres(*settings)
            servers.callback(server.close)
            return server.start()

        yield make


def on(url: str, *more: str) -> tuple[str, ...]:
    return ("--storage", "postgres", "--postgres-url", url, *more)


def url_of(*ports: int) -> str:
    return f"postgres://postgres@{','.join(f'127.0.0.1:{port}' for port in ports)}/postgres"


def commits(daemon: Daemon, key: str) -> bool:
    with aft.Client(daemon.ipc) as client, contextlib.suppress(aft.AftError):
        client.put(key, b"v")
        return True
    return False


def counts_orders(daemon: Daemon) -> None:
    with aft.Client(daemon.ipc) as client:
        for number in range(2):
            client.put(f"order/{number}", b"v")
            with client.transaction(isolation="serializable") as txn:
                txn.put("orders", b"%d" % len(list(txn.scan("order/"))))
        assert client.get("orders") == b"2"


@contextlib.contextmanager
def frozen(server: Postgres) -> Iterator[None]:
    assert server.process
    others = server.sql("SELECT pid FROM pg_stat_activity WHERE pid <> pg_backend_pid()")
    pids = [server.process.pid, *map(int, others.split())]

    def send(number: int) -> None:
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    send(signal.SIGSTOP)
    try:
        yield
    finally:
        send(signal.SIGCONT)


def test_sidecars_leave_a_frozen_server_for_its_copy(
    serve: Callable[..., Postgres], start: Callable[..., Daemon]
) -> None:
    blue, green = serve(), serve()
    url = url_of(blue.port, green.port)
    start(*on(blue.url, "--create")).kill()
    # The copy gets log entries with numbers that its server has not given yet.
    blue.sql("UPDATE aft.store SET log_base = 1000000")
    green.sql("ALTER SYSTEM SET default_transaction_read_only = on")
    green.sql("SELECT pg_reload_conf()")
    one, two = (start(*on(url), name=name) for name in ("one", "two"))
    assert commits(one, "before")
    unlock = "SET default_transaction_read_only = off;"
    green.load(unlock + blue.dump() + "UPDATE aft.store SET log_base = 0;")
    with frozen(blue):
        with new_server_noticed_by(one, two):
            green.sql("ALTER SYSTEM RESET default_transaction_read_only")
            green.sql("SELECT pg_reload_conf()")
        for writer, reader, key in ((one, two, "first"), (two, one, "second")):
            until(lambda writer=writer, key=key: commits(writer, key), 30)
            with Raw(reader.ipc) as raw:
                until(lambda raw=raw, key=key: raw.get(key) == {key: b"v"})
        with Raw(start(*on(url), name="new").ipc) as raw:
            assert set(raw.get(["before", "first", "second"]).values()) == {b"v"}


def test_a_start_says_whom_it_waits_for(
    serve: Callable[..., Postgres], launch: Callable[..., Daemon]
) -> None:
    server = serve()
    server.kill()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        port = silent.getsockname()[1]
        daemon = launch(*on(url_of(port, server.port), "--create"))
        daemon.wait_for_log(f"127.0.0.1:{port}: no answer within")
        server.start()
        assert commits(daemon.wait_until_ready(), "k")


def test_a_start_waits_for_a_full_pooler(launch: Callable[..., Daemon]) -> None:
    """PgBouncer has one code for this error and for a wrong password."""
    with socket.create_server(("127.0.0.1", 0)) as pooler:
        pooler.settimeout(20)
        daemon = launch(*on(url_of(pooler.getsockname()[1]) + "?sslmode=disable"))
        for message in (b"no more connections allowed (max_client_conn)", b"SASL authentication failed"):
            fields = b"SFATAL\0C08P01\0M%s\0\0" % message
            with pooler.accept()[0] as connection:
                connection.recv(4096)
                connection.sendall(b"E" + (4 + len(fields)).to_bytes(4, "big") + fields)
        assert daemon.process.wait(20) != 0
    assert re.search("waiting for PostgreSQL.*no more connections", daemon.logged())
    assert "refused the sidecar: SASL" in daemon.logged()


def test_a_primary_that_takes_no_writes_is_read_or_passed_over(
    serve: Callable[..., Postgres], start: Callable[..., Daemon]
) -> None:
    full, other = serve(), serve()
    assert commits(start(*on(full.url, "--create"), name="first"), "k")
    full.sql("ALTER DATABASE postgres SET default_transaction_read_only = on")
    with Raw(start(*on(full.url), name="reader").ipc) as raw:
        assert raw.get("k") == {"k": b"v"}
    new_schema = on(full.url, "--create", "--postgres-schema", "new")
    checked = run("sidecar", "--check-config=connect", *new_schema)
    assert "answers, but takes no writes" in checked.stdout + checked.stderr
    assert commits(start(*on(url_of(full.port, other.port), "--create"), name="writer"), "k")
    assert other.sql("SELECT count(*) FROM aft.versions") == "1"


def test_the_default_isolation_of_the_server_does_not_matter(
    serve: Callable[..., Postgres], start: Callable[..., Daemon]
) -> None:
    server = serve()
    daemon = start(*on(server.url, "--create"))
    for level in ("serializable", "repeatable read"):
        server.sql(f"ALTER SYSTEM SET default_transaction_isolation = '{level}'")
        server.sql("SELECT pg_reload_conf()")
        until(lambda level=level: server.sql("SHOW transaction_isolation") == level)
        assert commits(daemon, level)
    daemon.kill()
    counts_orders(start(*on(server.url)))


def test_the_owner_amends_a_released_store_for_publications(
    serve: Callable[..., Postgres], start: Callable[..., Daemon]
) -> None:
    server = serve("wal_level=logical")
    server.load(gzip.decompress((stored.FIXTURES / "0.2.0/postgres-2.sql.gz").read_bytes()).decode())
    server.sql("CREATE PUBLICATION everything FOR ALL TABLES")
    server.sql("CREATE ROLE guest LOGIN; GRANT USAGE ON SCHEMA aft TO guest")
    server.sql("GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA aft TO guest")
    guest = start(*on(server.url_of("guest"), "--sweep-each", "1s", *stored.KEEP_OUTCOMES), name="guest")
    guest.wait_for_log("cannot amend the tables")
    guest.wait_for_log("cannot sweep the store")
    assert "replica identity" in guest.logged()
    assert guest.counter("aft_store_task_failures_total") > 0

    start(*on(server.url, *stored.KEEP_OUTCOMES), name="owner").kill()
    assert server.sql(IDENTITY) == "f"
    assert server.sql("SELECT format FROM aft.store") == "2", "version 0.2.0 still starts"
    guest.wait_for_log("cannot sweep the store: works again")
    counts_orders(guest)
    guest.kill()
    # No amendment removes the function that only the sidecars of that release have called.
    server.sql("DROP FUNCTION aft.forget_keys")
    amended = server.dump("--schema-only", "--no-privileges")
    server.sql("DROP SCHEMA aft CASCADE")
    start(*on(server.url, "--create")).kill()
    assert server.dump("--schema-only", "--no-privileges") == amended


@pytest.mark.parametrize("written", ["k", "other"])
def test_guarded_commits_read_few_floors_beside_a_long_transaction(
    serve: Callable[..., Postgres], start: Callable[..., Daemon], written: str
) -> None:
    server = serve("autovacuum=off")
    start(*on(server.url, "--create")).kill()
    server.sql("ANALYZE")
    # The transactions are one second apart.
    reads = "'{{k}}', '{{-1}}', '{{\"\"}}'"
    guarded = f"SELECT aft.check_guards({{}}000000000, '{{{{{written}}}}}', NULL, {reads}, NULL, NULL);"
    pages = "SELECT sum(pg_stat_get_xact_blocks_fetched(oid)) FROM pg_class WHERE relname LIKE 'floors%'"

    def pages_after(numbers: range) -> int:
        server.load("".join(guarded.format(number) for number in numbers[:-1]))
        return int(server.sql(f"{guarded.format(numbers[-1])} {pages}"))

    psql = ["psql", "-XAtq", server.url]
    with subprocess.Popen(psql, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as report:
        assert report.stdin
        assert report.stdout
        print("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1;", file=report.stdin, flush=True)
        assert report.stdout.readline() == "1\n"
        early, late = pages_after(range(1, 500)), pages_after(range(500, 3000))
    assert 0 < late <= early + 4
    if written == "k":
        versions = "array_agg('k'::bytea), array_agg(n * 1000000000::bigint), array_agg(''::text)"
        server.sql(f"SELECT aft.collect({versions}) FROM generate_series(1, 3000) AS n")
    # The keys from the byte FD on are records of the store.
    assert server.sql("SELECT count(*) FROM aft.floors WHERE key > '' AND key < '\\xfd'") == "1"
