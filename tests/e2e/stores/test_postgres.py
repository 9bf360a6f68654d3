"""Sidecars on PostgreSQL."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import aft
import pytest

from daemon import Daemon, run, until
from postgres_server import Postgres
from tls import certificate
from wire import ABORTED, Raw

DOCS = Path(__file__).parents[3] / "docs" / "stores" / "postgres.md"


@pytest.fixture
def serve() -> Iterator[Callable[..., Postgres]]:
    """Create servers that end with the test."""
    made: list[Postgres] = []

    def make(*settings: str) -> Postgres:
        made.append(Postgres(*settings))
        return made[-1]

    yield make
    for postgres in made:
        postgres.close()


@pytest.fixture
def postgres(serve: Callable[..., Postgres]) -> Postgres:
    return serve().start()


def on(postgres: Postgres, *more: str) -> tuple[str, ...]:
    return ("--storage", "postgres", "--postgres-url", postgres.url, "--create", *more)


def test_transactions_with_the_client(postgres: Postgres, start: Callable[..., Daemon]) -> None:
    daemon = start(*on(postgres))
    assert f"postgres 127.0.0.1:{postgres.port} aft" in daemon.ready
    with aft.Client(daemon.ipc) as client:
        with client.transaction() as txn:
            txn.put("a", b"1")
            txn.put("b/c", bytes(3 << 20))
        with client.transaction() as txn:
            assert txn.get("a") == b"1"
            assert txn.get("b/c") == bytes(3 << 20)
            assert txn.get("none") is None
    assert postgres.sql("SELECT convert_from(value, 'UTF8') FROM aft.versions WHERE key = 'a'") == "1"


def test_a_server_that_comes_later(
    serve: Callable[..., Postgres], launch: Callable[..., Daemon]
) -> None:
    postgres = serve()
    daemon = launch(*on(postgres))
    until(lambda: "waiting for PostgreSQL" in daemon.logged())
    postgres.start()
    with Raw(daemon.wait_until_ready().ipc) as raw:
        raw.write({"k": b"v"})


def test_reasons_not_to_start(postgres: Postgres, place: Path) -> None:
    given = ["--ipc-dir", str(place / "ipc"), "--admin", "127.0.0.1:0", "--storage", "postgres"]
    postgres.sql("CREATE ROLE guarded LOGIN PASSWORD 'right'")
    rules = postgres.place / "data" / "pg_hba.conf"
    rules.write_text("host all guarded all scram-sha-256\n" + rules.read_text())
    postgres.sql("SELECT pg_reload_conf()")
    guarded = postgres.url_of("guarded:hush")
    for wanted, arguments in {
        "CREATE TABLE": ("--postgres-url", postgres.url),
        "password authentication failed": ("--postgres-url", guarded),
        "postgres-url": ("--postgres-url", "http://user:hush@127.0.0.1"),
        "sslmode": ("--postgres-url", f"{postgres.url}?sslmode=hush"),
        "postgres-schema": ("--postgres-schema", 'a"b'),
        "postgres-connections": ("--postgres-connections", "2"),
    }.items():
        done = run("sidecar", *given, *arguments)
        assert done.returncode != 0
        assert wanted in done.stderr, done.stderr
        assert "hush" not in done.stderr


def test_the_statements_of_the_error_create_the_tables(
    postgres: Postgres, start: Callable[..., Daemon], place: Path
) -> None:
    given = ("--storage", "postgres", "--postgres-url", postgres.url)
    text = run("sidecar", "--ipc-dir", str(place / "ipc"), "--admin", "127.0.0.1:0", *given).stderr
    assert "give --create" in text.strip().splitlines()[-1]
    postgres.load(text[text.index("CREATE SCHEMA") : text.rindex("$$;") + 3])
    with Raw(start(*given).ipc) as raw:
        raw.write({"k": b"v"})
        assert raw.get("k") == {"k": b"v"}


def test_the_privileges_in_the_docs(postgres: Postgres, start: Callable[..., Daemon]) -> None:
    start(*on(postgres)).kill()
    match = re.search(r"```sql\n(CREATE ROLE aft .*?)```", DOCS.read_text(), re.DOTALL)
    assert match
    postgres.sql(match[1])
    url = postgres.url_of("aft")
    with Raw(start("--storage", "postgres", "--postgres-url", url).ipc) as raw:
        raw.write({"k": b"v"})
        assert raw.get("k") == {"k": b"v"}


def test_a_server_that_takes_no_writes_for_a_while(
    postgres: Postgres, start: Callable[..., Daemon]
) -> None:
    daemon = start(*on(postgres))

    def readiness() -> tuple[bool, str]:
        found = daemon.readiness()
        return found["ready"], found["checks"]["store"]

    def set_read_only(value: str) -> None:
        postgres.sql(f"ALTER SYSTEM SET default_transaction_read_only = {value}")
        postgres.sql("SELECT pg_reload_conf()")

    with Raw(daemon.ipc) as raw:
        raw.write({"k": b"before"})
        tid = raw.start().id
        raw.put({"k": b"during"}, tid)
        assert readiness() == (True, "ok")
        set_read_only("on")
        until(lambda: not readiness()[0])
        assert "default_transaction_read_only" in readiness()[1]
        assert daemon.counter("aft_store_postgres_is_read_only") == 1
        refused = raw.commit(tid)
        assert refused.status == ABORTED
        assert "read-only" in str(refused)
        assert raw.get("k") == {"k": b"before"}
        set_read_only("off")
        until(lambda: readiness() == (True, "ok"))
        raw.write({"k": b"after"})
        assert raw.get("k") == {"k": b"after"}


def test_tls(serve: Callable[..., Postgres], place: Path) -> None:
    trusted, key = certificate(place)
    postgres = serve("ssl=on", "ssl_cert_file=cert.pem", "ssl_key_file=key.pem")
    for file in (trusted, key):
        copy = postgres.place / "data" / file.name
        shutil.copy(file, copy)
        copy.chmod(0o600)
        postgres.own(copy)
    postgres.start()
    encrypted = "SELECT count(*) > 0 FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) "
    encrypted += "WHERE ssl AND application_name = 'aft'"
    for mode, environment in (("require", {}), ("verify-full", {"SSL_CERT_FILE": str(trusted)})):
        url = f"{postgres.url}?sslmode={mode}"
        arguments = ("--storage", "postgres", "--create", "--postgres-url", url)
        daemon = Daemon(place, arguments, environment, name=mode)
        try:
            with Raw(daemon.wait_until_ready().ipc) as raw:
                raw.write({"k": b"v"})
                assert raw.get("k") == {"k": b"v"}
                assert postgres.sql(encrypted) == "t"
        finally:
            daemon.kill()
    doubting = Daemon(place, arguments, {}, name="doubting")
    try:
        until(lambda: "certificate" in doubting.logged())
    finally:
        doubting.kill()
