"""The store beside the commits, locks and copies of the database's own programs."""

import contextlib
import gzip
import time
from concurrent.futures import ThreadPoolExecutor

import aft
import psycopg
import pytest

from children import options_of
from daemon import until
from postgres_server import Postgres
from releases import ROOT

OLDER_KEY = "'aft.store'::regclass::oid::bigint"
WAITS = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = %s"


@pytest.fixture(scope="module")
def running():
    with contextlib.closing(Postgres()) as server:
        yield server.start()


@pytest.fixture
def server(running):
    running.sql("DROP SCHEMA IF EXISTS aft CASCADE")
    aft.start(running.url).close()
    return running


@pytest.fixture
def connect(server):
    with contextlib.ExitStack() as stack:
        yield lambda: stack.enter_context(
            contextlib.closing(psycopg.connect(server.url, autocommit=True))
        )


def payloads(client):
    return [message.payload for message in client.consume("t", "g")]


def begin_commit(database, topic):
    """Do all that COMMIT does for a message, and leave the transaction open."""
    database.execute("BEGIN")
    database.execute("SELECT aft.emit(%s, 'p')", [topic])
    database.execute("SELECT aft.emit_commit(first_message, ctid) FROM aft.emit_rounds")


@pytest.mark.parametrize(("topics", "in_line"), [("aaaaaaaa", 0), ("abcdefgh", 2)])
def test_commits_with_messages_wait_for_a_standby_together(server, connect, topics, in_line):
    admin = connect()

    def set_standbys(names):
        admin.execute(f"ALTER SYSTEM SET synchronous_standby_names = '{names}'")
        admin.execute("SELECT pg_reload_conf()")
        until(lambda: server.sql("SHOW synchronous_standby_names") == names)
        # The process that writes checkpoints tells the others of this setting.
        admin.execute("CHECKPOINT; CHECKPOINT")

    def waits():
        return [admin.execute(WAITS, [event]).fetchone()[0] for event in ("SyncRep", "object")]

    with ThreadPoolExecutor(len(topics)) as pool:
        set_standbys("absent")
        try:
            sent = [
                pool.submit(connect().execute, "SELECT aft.emit(%s, 'p')", [topic]) for topic in topics
            ]
            until(lambda: waits() == [len(topics) - in_line, in_line])
        finally:
            set_standbys("")
    assert len({commit.result().fetchone() for commit in sent}) == len(topics)


@pytest.mark.timed
@pytest.mark.parametrize("earlier_topics", ["t", "abc"])
@pytest.mark.parametrize("kind", ["child", "daemon"])
def test_a_commit_without_a_hint_wakes_a_worker(server, connect, start, kind, earlier_topics):
    client = aft.start(server.url) if kind == "child" else aft.Client(start(*options_of(server.url)).ipc)
    *earlier, silent = (connect() for _ in earlier_topics + "t")
    delays = []
    with client, ThreadPoolExecutor() as pool:
        client.declare_group("t", "g", shared=True)
        assert payloads(client) == []
        with contextlib.closing(client.consume("t", "g", wait=30)) as messages:
            for _ in range(3):
                arrival = pool.submit(
                    lambda: [next(messages) for _ in range(1 + earlier_topics.count("t"))]
                )
                for database, topic in zip([*earlier, silent], earlier_topics + "t", strict=True):
                    begin_commit(database, topic)
                for databases in (earlier, [silent]):
                    # No condition shows that the request waits. Otherwise the test proves less.
                    time.sleep(0.2)
                    for database in databases:
                        database.execute("COMMIT")
                sent = time.monotonic()
                arrival.result()
                delays.append(time.monotonic() - sent)
    assert sorted(delays)[1] < 0.3, delays


def test_a_reader_of_the_log_watches_a_commit_that_another_one_overtakes(connect):
    slow, other = connect(), connect()
    other.execute("SET statement_timeout = '20s'")
    begin_commit(slow, "t")
    other.execute("SELECT aft.emit('t', 'fast')")
    [(end, running)] = other.execute("SELECT DISTINCT c4 + 1, c2 FROM aft.read_log(0, '{}', NULL, 100)")
    slow.execute("COMMIT")
    page = other.execute("SELECT count(c6) FROM aft.read_log(%s, %s, NULL, 100)", [end, running])
    assert page.fetchone() == (1,)


@pytest.mark.parametrize("lock", ["pg_advisory_lock", "pg_advisory_lock_shared"])
def test_the_advisory_lock_of_a_row_stops_nothing(server, connect, lock):
    connect().execute(f"SELECT {lock}({OLDER_KEY})")
    server.sql("SET statement_timeout = '20s'; SELECT aft.emit('t', 'p')")
    with aft.start(server.url) as client:
        client.run(lambda txn: txn.put("k", b"%d" % len(list(txn.scan("k")))), isolation="serializable")
        assert (client.get("k"), payloads(client)) == (b"0", [b"p"])


@pytest.mark.parametrize("is_taken", [False, True])
def test_an_older_sidecar_waits_for_commits_before_it_moves_the_horizon(connect, is_taken):
    caller, other = connect(), connect()
    if is_taken:
        other.execute(f"SELECT pg_advisory_lock({OLDER_KEY})")
    begin_commit(caller, "t")
    other.execute("SELECT pg_advisory_unlock_all(); SET lock_timeout = '10ms'")
    with pytest.raises(psycopg.errors.LockNotAvailable):
        other.execute(f"SELECT pg_advisory_xact_lock({OLDER_KEY}); UPDATE aft.store SET late_before = 1")


def test_an_interrupted_amendment_keeps_the_older_lock_until_the_next_start(server, connect):
    caller, other = connect(), connect()
    caller.execute("DROP FUNCTION aft.older_commits_have_ended; SET lock_timeout = '10ms'")
    other.execute(f"BEGIN; SELECT pg_advisory_xact_lock({OLDER_KEY})")
    with pytest.raises(psycopg.errors.LockNotAvailable):
        caller.execute("SELECT aft.lock_store(false)")
    other.execute("COMMIT")
    aft.start(server.url).close()
    other.execute(f"SELECT pg_advisory_lock({OLDER_KEY})")
    caller.execute("RESET lock_timeout; SET statement_timeout = '20s'")
    caller.execute("SELECT aft.lock_store(false)")


def test_a_child_goes_on_when_a_restore_takes_the_newest_functions_away(server):
    with aft.start(server.url) as client:
        client.put("k", b"1")
        server.sql("ALTER FUNCTION aft.decide_single RENAME TO decide_older")
        older = server.sql("SELECT pg_get_functiondef('aft.decide_outcome'::regproc)")
        server.sql(older.replace("decide_single", "decide_older"))
        ahead = time.time_ns() + 20 * 10**9
        server.sql(f"INSERT INTO aft.versions VALUES ('other', {ahead}, 'ahead.0', '')")
        client.put("other", b"2")
    assert (
        server.sql(f"SELECT count(*) FROM aft.versions WHERE key = 'other' AND timestamp > {ahead}")
        == "1"
    )


@pytest.mark.parametrize("sent", [[], [b"p"]])
def test_a_copy_of_only_the_schema_is_an_empty_store(server, sent):
    server.load("DROP SCHEMA aft CASCADE;" + server.dump("--schema-only"))
    if sent:
        server.sql("SELECT aft.emit('t', 'p')")
    with aft.start(server.url) as client:
        client.put("k", b"v")
        assert (client.get("k"), payloads(client)) == (b"v", sent)


def test_data_without_the_row_of_the_store_is_refused(server, connect):
    server.sql("SELECT aft.emit('t', 'p')")
    server.sql("DELETE FROM aft.store")
    with pytest.raises(aft.AftError, match=r"aft\.store .* has no row"):
        aft.start(server.url)
    with pytest.raises(psycopg.Error, match="store has lost its row"):
        connect().execute("SELECT aft.emit('t', 'p')")


def test_the_owner_replaces_the_checks_of_an_older_store(server, connect):
    database = connect()
    database.execute("""
        CREATE OR REPLACE FUNCTION aft.once(id text) RETURNS boolean LANGUAGE plpgsql
            AS 'BEGIN RETURN aft.check_call(id); END';
        DROP FUNCTION aft.check_repetition
    """)
    # The lock of older stores is retired, so a program may use its key.
    database.execute(f"SELECT pg_advisory_lock({OLDER_KEY})")
    with aft.start(server.url) as client:
        assert database.execute("SELECT aft.emit('t', 'p') WHERE aft.once('a')").rowcount == 1
        assert payloads(client) == [b"p"]
    version = "SELECT xmin FROM pg_proc WHERE oid = 'aft.once'::regproc"
    amended = server.sql(version)
    aft.start(server.url).close()
    assert server.sql(version) == amended


def test_a_store_of_0_8_0_gets_the_check_that_accepts_duplicates(server, connect):
    dump = gzip.decompress((ROOT / "tests/fixtures/0.8.0/postgres-2.sql.gz").read_bytes())
    server.load("DROP SCHEMA aft CASCADE;" + dump.decode())
    database = connect()
    database.execute("CREATE TEMP TABLE inbox AS SELECT unnest('{a,a,b}'::text[]) AS event")
    take = "DELETE FROM inbox RETURNING aft.once(event)"
    with pytest.raises(psycopg.errors.CardinalityViolation):
        database.execute(take)
    aft.start(server.url).close()
    assert database.execute(take).fetchall() == [(True,), (False,), (True,)]


def test_a_store_of_0_9_0_gets_the_emit_that_refuses_untyped_bytes(server, connect):
    dump = gzip.decompress((ROOT / "tests/fixtures/0.9.0/postgres-2.sql.gz").read_bytes())
    server.load("DROP SCHEMA aft CASCADE;" + dump.decode())
    aft.start(server.url).close()
    with pytest.raises(psycopg.errors.DatatypeMismatch, match="cast it to bytea"):
        connect().execute(r"SELECT aft.emit('t', '\x6869')")
