"""`aft.emit` and `aft.once` at several places of one statement, and for several rows."""

import aft
import psycopg
import pytest

from postgres_server import Postgres

CALLS = "SELECT calls FROM pg_stat_xact_user_functions WHERE funcname = %s"
SAME_TEXT = "this statement has called once twice with the same text"


@pytest.fixture(scope="module")
def url():
    server = Postgres()
    try:
        aft.start(server.start().url).close()
        yield server.url
    finally:
        server.close()


@pytest.fixture
def warnings():
    return []


@pytest.fixture
def database(url, warnings):
    """A connection whose work is rolled back."""
    with psycopg.connect(url) as connection:
        connection.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
        connection.execute("""
            SET track_functions = 'pl';
            CREATE TEMP TABLE orders (id int PRIMARY KEY, note text);
            INSERT INTO orders SELECT generate_series(1, 60)
        """)
        connection.commit()
        yield connection
        connection.rollback()


def update_with_trigger(database, body):
    database.execute(f"""
        CREATE FUNCTION pg_temp.tell() RETURNS trigger LANGUAGE plpgsql
            AS $$ BEGIN {body}; RETURN NEW; END $$;
        CREATE TRIGGER tell AFTER UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION pg_temp.tell()
    """)
    database.execute("UPDATE orders SET note = ''")


@pytest.mark.parametrize(
    "body",
    [
        "PERFORM aft.emit('a', NEW.id); PERFORM aft.emit('b', NEW.id)",
        "IF NEW.id % 2 = 0 THEN PERFORM aft.emit('a', 0); ELSE PERFORM aft.emit('b', 1); END IF",
        "PERFORM aft.once('a'); PERFORM aft.once('b')",
        "IF NEW.id % 9 = 0 AND aft.once('a') THEN PERFORM aft.emit('a', 0); END IF",
        "DELETE FROM orders WHERE id = NEW.id AND (SELECT aft.once(NEW.id::text))",
        "DELETE FROM orders USING orders b WHERE b.id = orders.id AND (SELECT aft.once(NEW.id::text))",
    ],
)
def test_the_places_of_a_trigger_are_not_checked_for_each_row(database, warnings, body):
    update_with_trigger(database, body)
    assert database.execute(CALLS, ["check_statement_kind"]).fetchone()[0] <= 2
    assert warnings == []


@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO orders SELECT id + 100 FROM orders WHERE aft.once((id / 2)::text)",
        "UPDATE orders SET note = '' RETURNING aft.emit('t', 'p')",
        "WITH fresh AS (SELECT id FROM orders WHERE aft.once((id / 2)::text))"
        " UPDATE orders SET note = '' FROM fresh WHERE fresh.id = orders.id",
        "DO $$ BEGIN UPDATE orders SET note = '';"
        " FOR id IN 1..60 LOOP EXECUTE format('SELECT aft.emit(%L, %s)', 'a', id); END LOOP; END $$",
    ],
)
def test_only_the_first_call_looks_at_the_statement(database, warnings, statement):
    database.execute(statement)
    assert database.execute(CALLS, ["check_statement_kind"]).fetchone() == (1,)
    assert warnings == []


@pytest.mark.parametrize("level", ["read committed", "serializable"])
@pytest.mark.parametrize("change", ["UPDATE orders SET note = ''", "\n delete FROM orders"])
def test_one_text_for_several_changed_rows_gets_a_warning(database, warnings, change, level):
    database.execute(f"SET TRANSACTION ISOLATION LEVEL {level}")
    with database.transaction(force_rollback=True):
        assert database.execute(f"{change} WHERE aft.once(%s)", ["all"]).rowcount == 1
    assert database.execute(f"{change} WHERE (SELECT aft.once(%s))", ["all"]).rowcount == 60
    assert warnings == [SAME_TEXT]


def test_one_text_for_the_rows_of_a_merge_gets_a_warning(database, warnings):
    merge = """
        MERGE INTO orders USING (SELECT) AS one ON true
        WHEN MATCHED AND aft.once('all') THEN UPDATE SET note = ''
    """
    # PostgreSQL has MERGE since version 15.
    if database.info.server_version < 150_000:
        with pytest.raises(psycopg.errors.SyntaxError):
            database.execute(merge)
    else:
        assert (database.execute(merge).rowcount, warnings) == (1, [SAME_TEXT])


@pytest.mark.parametrize("level", ["read committed", "repeatable read", "serializable"])
@pytest.mark.parametrize(
    "statement",
    [
        "DELETE FROM inbox RETURNING event, aft.once(event)",
        "UPDATE inbox SET id = -id RETURNING event, aft.once(event)",
        "DELETE FROM inbox WHERE aft.once(event) RETURNING event, true",
        "UPDATE orders SET note = event"
        " FROM (WITH fresh AS (SELECT * FROM inbox WHERE aft.once(event)) TABLE fresh) AS batch"
        " WHERE batch.id = orders.id RETURNING event, true",
    ],
)
def test_the_first_rows_of_a_column_may_be_duplicates(database, warnings, statement, level):
    database.execute(f"""
        SET TRANSACTION ISOLATION LEVEL {level};
        CREATE TEMP TABLE inbox (id int, event text);
        INSERT INTO inbox VALUES (1, 'a'), (2, 'a'), (3, 'a'), (4, 'b'), (5, 'b')
    """)
    assert sorted(event for event, is_new in database.execute(statement) if is_new) == ["a", "b"]
    assert warnings in ([], [SAME_TEXT])


@pytest.mark.parametrize(
    ("statement", "rows"),
    [
        ("SELECT aft.emit('t', id) FROM orders WHERE aft.once('alert')", 1),
        ("INSERT INTO orders SELECT 99, id FROM unnest('{a,a}'::text[]) AS id WHERE aft.once(id)", 1),
        (
            "UPDATE orders SET note = (SELECT count(*) FROM unnest('{a,a}'::text[]) AS id"
            " WHERE aft.once(id))",
            60,
        ),
        ("UPDATE orders SET note = '' WHERE id = 1 AND (SELECT aft.once('a'));" * 2, 1),
        (
            "WITH fresh AS (SELECT FROM orders WHERE aft.once(id::text) ORDER BY note FOR UPDATE)"
            " SELECT count(*), aft.once('report') FROM fresh",
            1,
        ),
    ],
)
def test_a_repeated_text_or_a_second_call_that_loses_no_write_passes(
    database, warnings, statement, rows
):
    assert (database.execute(statement).rowcount, warnings) == (rows, [])


def test_a_scan_of_deleted_rows_between_two_calls_is_no_repetition(database):
    database.execute("INSERT INTO orders SELECT generate_series(61, 2000)")
    database.execute("DELETE FROM orders WHERE id > 60")
    sent = database.execute("""
        WITH paid AS (UPDATE orders SET note = '' RETURNING aft.emit('t', id))
        SELECT count(*), aft.emit('t', 'done') FROM paid
    """)
    assert sent.fetchone()[0] == 60


@pytest.mark.parametrize(
    "statement",
    [
        "WITH page AS MATERIALIZED (SELECT * FROM orders ORDER BY note LIMIT 5)"
        " SELECT FROM page WHERE aft.once(id::text)",
        "SELECT FROM (SELECT * FROM orders ORDER BY note LIMIT 5) AS page WHERE aft.once(id::text)",
        "WITH chosen AS MATERIALIZED (SELECT id FROM orders JOIN orders b USING (id) WHERE id < 6)"
        " SELECT FROM chosen WHERE aft.once(id::text)",
        "SELECT aft.once(id::text) FROM orders WHERE id > 0 ORDER BY note LIMIT 5",
        "INSERT INTO orders SELECT id FROM generate_series(58, 62) AS id WHERE aft.once(id::text)"
        " ON CONFLICT (id) DO UPDATE SET note = ''",
    ],
)
def test_a_call_runs_only_for_the_chosen_rows(database, warnings, statement):
    assert database.execute(statement).rowcount == 5
    assert database.execute("SELECT count(*) FROM aft.marks").fetchone() == (5,)
    assert warnings == []


def test_a_column_that_ignores_case_can_be_sent(url, database):
    collation = "provider = icu, locale = 'und-u-ks-level2', deterministic = false"
    # A server that is built without ICU cannot ignore case, but its columns can have other collations.
    if not database.execute("SELECT FROM pg_collation WHERE collname = 'und-x-icu'").rowcount:
        collation = "locale = 'POSIX'"
    database.execute(f"""
        CREATE COLLATION caseless ({collation});
        CREATE TEMP TABLE users AS SELECT 'Ann@Shop' COLLATE caseless AS email;
        SELECT aft.emit(email, email, key => email) FROM users
    """)
    database.commit()
    with aft.start(url) as client:
        sent = [(message.key, message.payload) for message in client.consume("Ann@Shop", "mailer")]
    assert sent == [("Ann@Shop", b"Ann@Shop")]
