"""`aft.emit` and `aft.once` in the users' own transactions on PostgreSQL."""

from __future__ import annotations

import contextlib
import gzip
import re
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from typing import Any

import aft
import psycopg
import pytest
from psycopg import errors
from psycopg.types.json import Jsonb

from children import options_of
from daemon import Daemon, run, until
from pages import blocks_of
from postgres_server import Postgres, pgbouncer
from stored import FIXTURES

Database = psycopg.Connection[Any]
Connect = Callable[..., Database]
LEVELS = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]
WAITING = "SELECT count(*) FROM pg_locks WHERE NOT granted AND pid = %s"
STORE_LOCKS = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = %s"
TOTALS = """CREATE TABLE totals (id integer PRIMARY KEY, sum integer, note text);
    INSERT INTO totals VALUES (1, 0), (2, 0), (3, 0)"""


@pytest.fixture(scope="module")
def server() -> Iterator[Postgres]:
    with contextlib.closing(Postgres("max_prepared_transactions=2")) as server:
        yield server.start()


@pytest.fixture
def client(server: Postgres) -> Iterator[aft.Client[bytes]]:
    """The client of an empty store, beside an empty schema `public`."""
    server.sql("DROP SCHEMA IF EXISTS aft, public CASCADE; CREATE SCHEMA public")
    with aft.start(server.url) as client:
        yield client


@pytest.fixture
def connect(server: Postgres, client: aft.Client[bytes]) -> Iterator[Connect]:
    with contextlib.ExitStack() as stack:

        def connect(url: str = server.url, **options: Any) -> Database:
            database = psycopg.connect(url, autocommit=True, **options)
            return stack.enter_context(contextlib.closing(database))

        yield connect


@pytest.fixture
def database(connect: Connect) -> Database:
    return connect()


def value(database: Database, query: str, *parameters: object) -> Any:
    (row,) = database.execute(query.encode(), parameters or None).fetchall()
    return row[0]


def emit(database: Database, payload: object, key: str | None = None, topic: str = "t") -> str:
    return str(value(database, "SELECT aft.emit(%s, %s, key => %s)", topic, payload, key))


def once(database: Database, text: str | None) -> bool:
    return bool(value(database, "SELECT aft.once(%s)", text))


def payloads(client: aft.Client[bytes], topic: str = "t", group: str = "g") -> list[bytes]:
    return [message.payload for message in client.consume(topic, group)]


def test_only_committed_messages_are_sent(client: aft.Client[bytes], database: Database) -> None:
    database.execute("BEGIN; SELECT aft.emit('t', 'rolled back'); ROLLBACK; BEGIN")
    database.execute("SAVEPOINT s; SELECT aft.emit('t', 'first and undone'); ROLLBACK TO s")
    ids = [emit(database, "one")]
    database.execute("SAVEPOINT s; SELECT aft.emit('t', 'undone'); SET CONSTRAINTS ALL IMMEDIATE")
    database.execute("ROLLBACK TO s; SAVEPOINT s")
    ids.append(emit(database, "two", key="käse/~?>"))
    assert payloads(client) == []
    database.execute("RELEASE s; COMMIT")
    ids.append(emit(database, "three", key="k" * 128))
    found = [(message.id, message.payload, message.key) for message in client.consume("t", "g")]
    assert found == list(
        zip(ids, [b"one", b"two", b"three"], [None, "käse/~?>", "k" * 128], strict=True)
    )
    assert (
        value(database, "SELECT (SELECT count(*) FROM aft.emitted) + count(*) FROM aft.emit_rounds") == 0
    )


def test_the_types_of_payloads(client: aft.Client[bytes], database: Database) -> None:
    for payload in (b"\x00\xff", "grün\\x41", Jsonb({"a": 1}), 17, b""):
        emit(database, payload)
    database.execute("CREATE DOMAIN blob AS bytea; SELECT aft.emit('t', 'AB'::blob)")
    assert payloads(client) == [b"\x00\xff", "grün\\x41".encode(), b'{"a": 1}', b"17", b"", b"AB"]


def test_topics_and_hints_are_those_of_a_sidecar(client: aft.Client[bytes], connect: Connect) -> None:
    database, listener = connect(), connect()
    channel = value(database, "SELECT 'aft_' || aft.hash_text('aft') || '_work'")
    listener.execute(f"LISTEN {channel}".encode())

    def subject() -> int:
        (hint,) = listener.notifies(timeout=30, stop_after=1)
        return int(re.split("[ ;]", hint.payload)[1], 16)

    for topic in ["a/b.c= ü\\", *("t" * size for size in (1, 2, 9, 10, 25, 26, 58, 90, 121))]:
        client.run(lambda txn, topic=topic: txn.emit(topic, b"of a sidecar", key="k"))
        expected = subject()
        emit(database, "of SQL", topic=topic)
        assert subject() == expected, topic
    longest = "ü" * 1024
    emit(database, "long", topic=longest)
    assert subject() == 0
    assert payloads(client, longest) == [b"long"]
    assert payloads(client, "a/b.c= ü\\") == [b"of a sidecar", b"of SQL"]


def test_a_delay_and_its_cancellation(client: aft.Client[bytes], database: Database) -> None:
    far = value(database, "SELECT aft.emit('t', 'far', key => 'k', delay => %s)", timedelta(days=366))
    database.execute("SELECT aft.emit('t', 'soon', delay => '0.05'), aft.emit('t', 'now', delay => '0')")
    arrived: list[bytes] = []
    until(lambda: arrived.extend(payloads(client)) or len(arrived) == 2)
    assert arrived == [b"now", b"soon"]
    assert client.groups("t")[0].delayed == 1
    client.run(lambda txn: txn.cancel("t", far))
    assert client.groups("t")[0].delayed == 0


def test_bad_arguments_fail_with_their_cause(client: aft.Client[bytes], database: Database) -> None:
    for call, cause in {
        "emit('', 'p')": "topic must not be empty",
        "emit(NULL, 'p')": "topic must not be empty",
        "emit(repeat('ü', 1025), 'p')": "at most 2048 bytes",
        "emit('t', NULL)": "payload must not be NULL",
        "emit('t', ARRAY[1])": r"has the type integer\[\]",
        "emit('t', repeat('1234', 16777217))": "at most 67108864",
        "emit('t', 'p', key => repeat('ü', 65))": "at most 128 bytes",
        "emit('t', 'p', delay => '-1 s')": "from 0 to 366 days",
        "emit('t', 'p', delay => '367 days')": "from 0 to 366 days",
        "once('')": "must not be empty",
        "once(NULL)": "must not be empty",
    }.items():
        with pytest.raises(psycopg.Error, match=cause):
            database.execute(f"SELECT aft.{call}".encode())
    for statements, cause in {
        "BEGIN READ ONLY; SELECT aft.emit('t', 'p')": "read-only",
        "BEGIN; SELECT aft.emit('t', 'p'); PREPARE TRANSACTION 'x'": "sent a message cannot be prepared",
        "BEGIN; SELECT aft.emit('t', 'p'); /* */ PREPARE TRANSACTION 'x'": "cannot PREPARE",
        "BEGIN; SELECT aft.emit('t', 'p'); RESET ALL; SELECT aft.emit('t', 'q'); COMMIT": "RESET ALL",
    }.items():
        *first, last = statements.split(";")
        database.execute(";".join(first).encode())
        with pytest.raises(psycopg.Error, match=cause):
            database.execute(last.encode())
        database.rollback()
    assert payloads(client) == []


@pytest.mark.parametrize(("level", "shared"), list(zip(LEVELS, [True, False, True], strict=True)))
def test_the_order_is_that_of_the_commits(
    client: aft.Client[bytes], connect: Connect, level: str, shared: bool
) -> None:
    old, young = connect(), connect()
    old.execute(f"BEGIN ISOLATION LEVEL {level}; SELECT pg_current_xact_id()".encode())
    emit(old, "3", key="k")
    # The group and its ready list are younger than the snapshot.
    client.declare_group("t", "g", shared=shared)
    assert payloads(client) == []
    emit(young, "1", key="k")
    client.run(lambda txn: txn.emit("t", b"2", key="k"))
    emit(old, "4", key="k")
    old.execute("COMMIT")
    client.run(lambda txn: txn.emit("t", b"5", key="k"))
    assert payloads(client) == [b"1", b"2", b"3", b"4", b"5"]


@pytest.mark.parametrize("level", LEVELS[1:])
def test_callers_do_not_abort_each_other(
    client: aft.Client[bytes], connect: Connect, level: str
) -> None:
    client.declare_group("t", "g", shared=True)
    assert payloads(client) == []
    callers = [connect() for _ in range(4)]
    for caller in callers:
        caller.execute(f"BEGIN ISOLATION LEVEL {level}".encode())
    for turn in "ab":
        for number, caller in enumerate(callers):
            assert once(caller, f"{turn}{number}")
            emit(caller, turn)
    for number in (2, 0, 3):
        callers[number].execute("COMMIT")
    assert not once(callers[1], "a2")
    callers[1].execute("COMMIT")
    assert sorted(payloads(client)) == [b"a"] * 4 + [b"b"] * 4


def test_a_frozen_caller_holds_nothing_up(client: aft.Client[bytes], connect: Connect) -> None:
    frozen, other = connect(), connect()
    send, check = "SELECT aft.emit('t', 'late');", "SET CONSTRAINTS ALL IMMEDIATE;"
    for statements in (send, check + send, send + check + check):
        frozen.execute(f"BEGIN; {statements}".encode())
        assert value(other, STORE_LOCKS, frozen.info.backend_pid) == 0
        emit(other, "early")
        client.put("k", b"v")
        assert payloads(client) == [b"early"]
        frozen.execute("COMMIT")
        assert payloads(client) == [b"late"]


def test_deferred_triggers_send_messages_and_wait_without_the_lock(
    client: aft.Client[bytes], connect: Connect
) -> None:
    caller, other = connect(), connect()
    pid = caller.info.backend_pid
    caller.execute("""
        CREATE TABLE steps (number integer);
        CREATE FUNCTION step() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            PERFORM aft.emit('t', NEW.number);
            IF NEW.number < 4 THEN INSERT INTO steps VALUES (NEW.number + 1);
            ELSE LOCK TABLE gate; END IF;
            RETURN NULL;
        END $$;
        CREATE TABLE gate ();
        CREATE CONSTRAINT TRIGGER step AFTER INSERT ON steps INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION step()""")
    other.execute("BEGIN; LOCK TABLE gate")
    with ThreadPoolExecutor() as pool:
        committed = pool.submit(caller.execute, "SELECT aft.emit('t', 0); INSERT INTO steps VALUES (1)")
        until(lambda: value(other, WAITING, pid))
        locks = value(other, STORE_LOCKS, pid)
        other.execute("COMMIT")
        committed.result()
    assert locks == 0
    assert payloads(client) == [b"0", b"1", b"2", b"3", b"4"]


def test_a_caller_writes_its_messages_before_it_locks_the_store(connect: Connect) -> None:
    caller, other = connect(), connect()
    pid = caller.info.backend_pid
    other.execute("BEGIN; LOCK TABLE aft.versions IN SHARE MODE")
    with ThreadPoolExecutor() as pool:
        committed = pool.submit(emit, caller, "p")
        until(lambda: value(other, WAITING, pid))
        locks = value(other, STORE_LOCKS, pid)
        other.execute("COMMIT")
        committed.result()
    assert locks == 0


def test_many_messages_are_one_sound_commit(
    server: Postgres, client: aft.Client[bytes], database: Database, place: Path
) -> None:
    query = "SELECT array_agg(aft.emit('t', number)) FROM generate_series(1, 10000) AS number"
    ids = value(database, query)
    assert ids == sorted(set(ids))
    assert value(database, "SELECT array_agg(versions) FROM aft.outcomes WHERE id ^@ 'sql-'") == [10_000]
    checked = run("check", "--store", server.url)
    assert checked.returncode == 0, checked
    assert run("backup", "--store", server.url, str(place / "copy")).returncode == 0
    with aft.start(place / "copy") as copy:
        first = next(iter(copy.consume("t", "g")))
        assert (first.id, first.payload) == (ids[0], b"1")


def test_a_daemon_and_a_pooler_miss_no_message(
    server: Postgres, connect: Connect, start: Callable[..., Daemon]
) -> None:
    daemon = start(*options_of(server.url))
    with pgbouncer(server) as pooled, aft.Client(daemon.ipc) as client, ThreadPoolExecutor() as pool:

        def send(database: Database, key: str) -> None:
            for number in range(25):
                with database.transaction():
                    emit(database, number, key)
                client.put(key, b"another commit")

        callers = [connect(url, prepare_threshold=None) for url in (pooled, pooled, server.url)]
        list(pool.map(send, callers, "abc"))
        # A group's backlog comes from the index, which only the log fills.
        client.declare_group("t", "g")
        until(lambda: client.groups("t")[0].backlog == 75)
        messages = list(client.consume("t", "g"))
    for key in "abc":
        assert [int(message.payload) for message in messages if message.key == key] == list(range(25))


def test_messages_after_a_restore_follow_the_old_ones(
    server: Postgres, client: aft.Client[bytes], database: Database
) -> None:
    emit(database, "old")
    client.close()
    database.execute("UPDATE aft.outcomes SET entry = entry + 1000000")
    dump = server.dump()
    database.execute("DROP SCHEMA aft CASCADE")
    server.load(dump)
    database.execute("BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT aft.emit('t', 'new'); COMMIT")
    with aft.start(server.url) as client:
        assert payloads(client) == [b"old", b"new"]


@pytest.mark.timed
@pytest.mark.parametrize("schema", ["aft", "jobs"])
def test_a_waiting_worker_wakes_at_once(server: Postgres, database: Database, schema: str) -> None:
    with (
        aft.start(server.url, flags=["--postgres-schema", schema]) as client,
        ThreadPoolExecutor() as pool,
    ):
        client.declare_group("t", "g", shared=True)
        delays = []
        with contextlib.closing(client.consume("t", "g", wait=30)) as messages:
            for _ in range(5):
                arrival = pool.submit(lambda: next(messages) and time.monotonic())
                # No condition shows that the request waits. If it does not yet, the test proves less.
                time.sleep(0.1)
                database.execute(f"SELECT {schema}.emit('t', 'p')".encode())
                sent = time.monotonic()
                delays.append(arrival.result() - sent)
    assert statistics.median(delays) < 0.1, delays


def test_the_grants_in_the_docs_give_nothing_else(
    server: Postgres, client: aft.Client[bytes], connect: Connect
) -> None:
    server.sql("DROP ROLE IF EXISTS app; CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA aft TO app")
    app = connect(server.url_of("app"))
    for call in ("emit('t', 'p')", "once('id')"):
        with pytest.raises(errors.InsufficientPrivilege):
            app.execute(f"SELECT aft.{call}".encode())
    (grants,) = (block.text for block in blocks_of("docs/sql.md") if block.text.startswith("GRANT"))
    server.sql(f"REVOKE USAGE ON SCHEMA aft FROM app; {grants}")
    emit(app, "p")
    assert once(app, "id")
    assert payloads(client) == [b"p"]
    tables = server.sql("SELECT tablename FROM pg_tables WHERE schemaname = 'aft'").split()
    for statement in [*(f"SELECT FROM aft.{table}" for table in tables), "SELECT aft.forget_marks()"]:
        with pytest.raises(errors.InsufficientPrivilege):
            app.execute(statement.encode())
    app.execute("CREATE TEMP TABLE own (); CREATE TYPE pg_temp.mood AS ENUM ('good')")
    app.execute("CREATE TRIGGER own AFTER INSERT ON own FOR EACH ROW EXECUTE FUNCTION aft.emit_round()")
    with pytest.raises(errors.InsufficientPrivilege):
        app.execute("INSERT INTO own DEFAULT VALUES")
    with pytest.raises(errors.DatatypeMismatch):
        app.execute("SELECT aft.emit('t', 'good'::pg_temp.mood)")


def test_an_amendment_leaves_the_store_usable_for_its_roles(server: Postgres, connect: Connect) -> None:
    released = gzip.decompress((FIXTURES / "0.4.0/postgres-2.sql.gz").read_bytes()).decode()
    server.sql("CREATE ROLE owner LOGIN; CREATE ROLE writer LOGIN")
    server.sql("CREATE DATABASE own OWNER owner")
    owner, writer = (
        server.url_of(role).removesuffix("postgres") + "own" for role in ("owner", "writer")
    )
    subprocess.run(
        ["psql", "-Xq", "-d", owner], input=released, text=True, capture_output=True, check=True
    )
    database = connect(owner)
    database.execute(
        "GRANT USAGE ON SCHEMA aft TO writer; GRANT ALL ON ALL TABLES IN SCHEMA aft TO writer"
    )
    with aft.start(owner) as client:
        connect(server.url.removesuffix("postgres") + "own").execute(
            "CREATE PUBLICATION p FOR ALL TABLES"
        )
        assert once(database, emit(database, "p", topic="new"))
        assert payloads(client, "new") == [b"p"]
    database.execute("UPDATE aft.marks SET kept_since = '2000-01-01'; SELECT aft.forget_marks()")
    # Sidecars before 0.6.0 start only with the right to execute each function.
    refused = """SELECT count(*) FROM pg_proc
        WHERE pronamespace = 'aft'::regnamespace AND NOT has_function_privilege(oid, 'EXECUTE')"""
    assert value(connect(writer), refused) == 0
    subprocess.run(["pg_dump", "--schema=aft", writer], capture_output=True, check=True)


@pytest.mark.parametrize(("end", "second"), [("COMMIT", False), ("ROLLBACK", True)])
def test_a_duplicate_waits_for_the_first_transaction(connect: Connect, end: str, second: bool) -> None:
    first, duplicate = connect(), connect()
    pid = duplicate.info.backend_pid
    first.execute("BEGIN")
    assert (once(first, "id"), once(first, "id"), once(duplicate, "other")) == (True, False, True)
    with ThreadPoolExecutor() as pool:
        answer = pool.submit(once, duplicate, "id")
        until(lambda: value(first, WAITING, pid))
        first.execute(end.encode())
        assert answer.result() is second
    assert not once(first, "id")


@pytest.mark.parametrize("backlog", [0, 1500])
def test_marks_leave_unless_their_message_can_come_again(
    server: Postgres, client: aft.Client[bytes], database: Database, backlog: int
) -> None:
    def pass_time(span: str) -> None:
        database.execute("UPDATE aft.marks SET kept_since = kept_since - %s::interval", [span])
        database.execute("UPDATE aft.mark_walk SET began = began - %s::interval", [span])
        assert run("gc", "--once", "--store", server.url).returncode == 0

    database.execute("SELECT count(aft.emit('backlog', '')) FROM generate_series(1, %s)", [backlog])
    client.declare_group("t", "g", deliveries_max=1, dead_letter_topic="dead")
    dead = emit(database, "p", key="k")
    for message in client.consume("t", "g"):
        client.fail(message)
    # The collector would delete these versions after some minutes.
    database.execute("DELETE FROM aft.versions WHERE key LIKE '_aft.messages/t/%'")
    waiting = emit(database, "p", topic="other")
    delayed = value(database, "SELECT aft.emit('other', 'p', delay => '30 days')")
    gone = "01700000000000000000-123456-89abcdef"
    kept = [dead, f"mailer:{waiting}", f"{gone},{delayed}"]
    old = [gone, *(f"request-{number}" for number in range(1200))]
    query = "SELECT count(*) FILTER (WHERE aft.once(id)) FROM unnest(%s::text[]) AS id"
    assert value(database, query, kept + old) == len(kept + old)
    pass_time("6 days")
    assert value(database, query, kept + old) == 0
    assert once(database, "young")
    pass_time("2 days")
    pass_time("2 hours")
    assert value(database, query, [*kept, "young"]) == 0
    assert value(database, query, old) == len(old)


def warnings_of(database: Database) -> list[str]:
    """Collects the hints of the server's warnings."""
    hints: list[str] = []
    database.add_notice_handler(lambda notice: hints.append(notice.message_hint or ""))
    return hints


def after_a_wait(caller: Database, other: Database, statement: str) -> None:
    """Run a statement that must wait for another transaction's update of `totals`."""
    pid = caller.info.backend_pid
    other.execute("BEGIN; UPDATE totals SET sum = sum + 1 WHERE id = 1")
    with ThreadPoolExecutor() as pool:
        done = pool.submit(caller.execute, statement.encode())
        until(lambda: done.done() or value(other, WAITING, pid))
        other.execute("COMMIT")
        done.result()


def test_a_call_that_the_server_evaluates_again_fails(
    client: aft.Client[bytes], connect: Connect
) -> None:
    caller, other = connect(), connect()
    caller.execute(TOTALS)
    caller.execute("""
        CREATE FUNCTION is_new(id text) RETURNS boolean LANGUAGE plpgsql AS
            'BEGIN RETURN aft.once(id); END';
        CREATE FUNCTION inlined(id text) RETURNS boolean LANGUAGE sql AS 'SELECT aft.once(id)';
        CREATE PROCEDURE count_sale(sale text) LANGUAGE plpgsql AS
            'BEGIN UPDATE totals SET sum = sum + 1 WHERE id = 1 AND aft.once(sale); END';
        PREPARE counting AS UPDATE totals SET sum = sum + 1 WHERE id = 1 AND aft.once($1)""")
    for statement in [
        "UPDATE totals SET sum = sum + 1 WHERE id = 1 AND aft.once('a')",
        'UPDATE "totals" SET sum = sum + 1 /* ( */ WHERE (id + 0 = 1 AND ("aft"."once"(\'a;\')))',
        "UPDATE totals SET sum = sum + CASE WHEN aft.once('a') THEN 1 ELSE 0 END WHERE id = 1",
        "WITH gone AS (DELETE FROM totals WHERE id = 1 AND aft.once('a') RETURNING id) TABLE gone",
        "SELECT FROM totals WHERE id = 1 AND aft.once('a') FOR UPDATE",
        "UPDATE totals SET sum = sum + 1 WHERE id = 1 AND is_new('a')",
        "UPDATE totals SET sum = sum + 1 WHERE id = 1 AND inlined('a')",
        "UPDATE totals SET sum = sum + 1 WHERE id = 1 AND (SELECT aft.once('a' || id))",
        "UPDATE totals AS t SET sum = sum + 1 WHERE id = 1 AND (SELECT aft.once(t.id::text))",
        "UPDATE totals SET note = (SELECT aft.emit('t', sum)) WHERE id = 1",
        "CALL count_sale('a')",
        "UPDATE totals SET note = $$;$$ || E'\\'' WHERE id = 1 AND aft.once('a')",
        "EXECUTE counting('a')",
        "UPDATE totals SET note = aft.emit('t', sum)",
        "SELECT aft.emit('t', 'p') FROM totals WHERE id = 1 FOR NO KEY UPDATE",
    ]:
        with pytest.raises(errors.CardinalityViolation, match=r"\(SELECT aft\.(once|emit)\("):
            after_a_wait(caller, other, statement)
    assert once(caller, "a")
    assert payloads(client) == []


@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE totals SET sum = sum + 1 WHERE id = 1 AND aft.once('a')",
        "/* sales */ UPDATE totals SET sum = sum + 1 WHERE id = 1 AND aft.once('a')",
        "WITH u AS (UPDATE totals SET sum = 1 WHERE id = 1 AND aft.once('a')) SELECT",
        "WITH u AS (UPDATE totals SET note = aft.emit('t', 'p') WHERE id = 1) SELECT",
        "INSERT INTO sales VALUES ('a')",
    ],
)
def test_a_repeated_call_also_fails_after_other_writes(connect: Connect, statement: str) -> None:
    caller, other = connect(), connect()
    caller.execute(TOTALS)
    caller.execute("""
        CREATE TABLE sales (id text);
        CREATE FUNCTION count_sale() RETURNS trigger LANGUAGE plpgsql AS
            'BEGIN UPDATE totals SET sum = sum + 1 WHERE id = 1 AND aft.once(NEW.id); RETURN NULL; END';
        CREATE TRIGGER count_sale AFTER INSERT ON sales FOR EACH ROW EXECUTE FUNCTION count_sale()""")
    caller.execute("BEGIN; INSERT INTO totals VALUES (4, 0)")
    with pytest.raises(errors.CardinalityViolation, match="another transaction"):
        after_a_wait(caller, other, statement)


@pytest.mark.parametrize("call", ["aft.emit('t', 'p')", "aft.once('a')"])
def test_rows_that_a_page_skips_or_waits_for_are_no_repetition(connect: Connect, call: str) -> None:
    caller, other = connect(), connect()
    caller.execute(TOTALS)
    caller.execute("INSERT INTO totals SELECT id, 0 FROM generate_series(4, 9) AS id")
    page = f"SELECT {call} FROM (SELECT FROM totals ORDER BY -id FOR UPDATE {{}}) AS page"
    with other.transaction(), caller.transaction(force_rollback=True):
        other.execute("SELECT FROM totals WHERE id BETWEEN 2 AND 8 FOR UPDATE")
        assert caller.execute(page.format("SKIP LOCKED").encode()).rowcount == 2
    caller.execute("DELETE FROM totals WHERE id > 2")
    after_a_wait(caller, other, page.format(""))


def test_many_calls_in_safe_places_get_no_warning(database: Database) -> None:
    database.execute(TOTALS)
    database.execute("""
        CREATE FUNCTION changed() RETURNS trigger LANGUAGE plpgsql AS
            $$ BEGIN PERFORM aft.emit('t', TG_OP); RETURN NEW; END $$;
        CREATE TRIGGER changed AFTER UPDATE ON totals FOR EACH ROW EXECUTE FUNCTION changed();
        CREATE PROCEDURE each_row() LANGUAGE plpgsql AS $$ DECLARE r record; BEGIN
            FOR r IN UPDATE totals SET sum = 0 RETURNING id LOOP
                IF aft.once('a') THEN PERFORM FROM totals FOR UPDATE; END IF;
            END LOOP; END $$""")
    warnings = warnings_of(database)
    database.execute("UPDATE totals SET sum = 1")
    database.execute("CALL each_row()")
    database.execute("DELETE FROM totals RETURNING aft.emit('t', id)")
    assert warnings == []


def test_the_forms_in_the_hints_count_once(client: aft.Client[bytes], connect: Connect) -> None:
    caller, other = connect(), connect()
    caller.execute(TOTALS)
    warnings = warnings_of(caller)
    statements = [
        "UPDATE totals SET sum = sum + 1 WHERE id = 1 AND (SELECT aft.once('a'))",
        """WITH fresh AS (SELECT * FROM unnest('{a,b,b}'::text[]) AS sale WHERE aft.once(sale))
            UPDATE totals SET sum = sum + (SELECT count(*) FROM fresh) WHERE id = 1""",
        """DO $$ DECLARE sale text := 'd'; BEGIN
            UPDATE totals SET sum = sum + 1 WHERE id = 1 AND (SELECT aft.once(sale)); END $$""",
        """WITH fresh AS (SELECT WHERE aft.once('e')), done AS (
            UPDATE totals SET sum = sum + 1 WHERE id = 1 AND EXISTS (TABLE fresh) RETURNING *) SELECT""",
        "UPDATE totals SET sum = sum + 1 WHERE id = 1 RETURNING aft.emit('t', 'p')",
        "UPDATE totals SET sum = sum + 1, note = (SELECT aft.emit('t', 'q')) WHERE id = 1",
        "INSERT INTO totals SELECT 1 WHERE aft.once('c')"
        " ON CONFLICT (id) DO UPDATE SET sum = totals.sum + 1",
    ]
    for statement in statements:
        after_a_wait(caller, other, statement)
    assert value(caller, "SELECT sum FROM totals WHERE id = 1") == 2 * len(statements)
    assert (payloads(client), warnings) == ([b"p", b"q"], [])


def test_equal_calls_for_different_rows_are_no_repetition(
    client: aft.Client[bytes], database: Database
) -> None:
    database.execute(TOTALS)
    warnings = warnings_of(database)
    assert database.execute("UPDATE totals SET sum = 1 WHERE aft.once('id-' || id / 2)").rowcount == 2
    database.execute("UPDATE totals SET note = aft.emit('t', 'p') || aft.emit('t', 'p')")
    database.execute("SELECT aft.emit('t', 'p') FROM totals ORDER BY sum FOR UPDATE")
    assert (payloads(client), warnings) == ([b"p"] * 9, [])


def test_the_locks_of_a_join_are_no_repetition(client: aft.Client[bytes], database: Database) -> None:
    database.execute(TOTALS)
    database.execute("CREATE TABLE a AS SELECT id FROM totals; CREATE TABLE b AS TABLE a")
    join = "totals JOIN a USING (id) JOIN b USING (id)"
    database.execute(f"CREATE VIEW joined AS SELECT * FROM {join}".encode())
    warnings = warnings_of(database)
    for source in (join, "joined", "totals, a, b WHERE a.id = totals.id AND b.id = a.id"):
        database.execute(f"SELECT aft.emit('t', 'p') FROM {source} ORDER BY sum FOR UPDATE".encode())
    assert (payloads(client), warnings) == ([b"p"] * 9, [])


def test_a_text_that_spells_bytes_needs_a_cast(client: aft.Client[bytes], database: Database) -> None:
    for cast in ("bytea", "varchar"):
        value(database, f"SELECT aft.emit(%s, %s::{cast})", "t", r"\x41")
    emit(database, r"\xylophone")
    with pytest.raises(errors.DatatypeMismatch, match="cast it to bytea, or to varchar"):
        emit(database, r"\x42")
    assert payloads(client) == [b"A", rb"\x41", rb"\xylophone"]


def test_a_message_fails_if_its_trigger_would_not_run(
    client: aft.Client[bytes], database: Database
) -> None:
    send, as_replica = "SELECT aft.emit('t', 'p');", "SET LOCAL session_replication_role = replica;"
    for state, statements in [
        ("DISABLE", send),
        ("ENABLE", as_replica + send),
        ("ENABLE", send + as_replica),
    ]:
        database.execute(f"ALTER TABLE aft.emit_rounds {state} TRIGGER ALL".encode())
        with pytest.raises(errors.ObjectNotInPrerequisiteState) as refusal:
            database.execute(statements.encode())
    emit(database, "enabled")
    database.execute(str(refusal.value.diag.message_hint).split("run ")[1].rstrip(".").encode())
    database.execute((as_replica + send).encode())
    assert payloads(client) == [b"enabled", b"p"]


def test_a_held_cursor_ends_before_the_store_is_locked(
    client: aft.Client[bytes], connect: Connect
) -> None:
    report, other = connect(), connect()
    pid = report.info.backend_pid
    other.execute("SELECT pg_advisory_lock(1)")
    report.execute(
        "BEGIN; DECLARE slow CURSOR WITH HOLD FOR SELECT pg_advisory_lock(1), aft.emit('t', 3)"
    )
    emit(report, 2)
    with ThreadPoolExecutor() as pool:
        committed = pool.submit(report.execute, "COMMIT")
        until(lambda: value(other, WAITING, pid))
        locks = value(other, STORE_LOCKS + " AND granted", pid)
        if locks == 0:
            emit(other, 1)
        other.execute("SELECT pg_advisory_unlock(1)")
        committed.result()
    emit(report, 4)
    assert (locks, payloads(client)) == (0, [b"1", b"2", b"3", b"4"])
    assert value(report, "SELECT array_agg(name) FROM pg_cursors WHERE is_holdable") == ["slow"]


def test_a_caller_may_read_backslashes_as_escapes(client: aft.Client[bytes], connect: Connect) -> None:
    client.declare_group("t", "g", shared=True)
    assert payloads(client) == []
    emit(connect(options="-c standard_conforming_strings=off"), "lamp")
    assert payloads(client) == [b"lamp"]
