"""`aft.emit` and `aft.once` at several places of one statement, and at places that miss rows."""

import aft
import psycopg
import pytest

from postgres_server import Postgres

CALLS = "SELECT calls FROM pg_stat_xact_user_functions WHERE funcname = %s"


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
            CREATE FUNCTION pg_temp.asks(int) RETURNS bool LANGUAGE sql AS 'SELECT aft.once($1::text)';
            CREATE TEMP VIEW joined AS SELECT id FROM orders JOIN orders b USING (id);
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
        "DELETE FROM orders WHERE id = NEW.id AND (SELECT aft.once(NEW.id::text))",
        "DELETE FROM orders USING orders b WHERE b.id = orders.id AND (SELECT aft.once(NEW.id::text))",
    ],
)
def test_the_places_of_a_trigger_are_not_checked_for_each_row(database, warnings, body):
    update_with_trigger(database, body)
    assert database.execute(CALLS, ["check_statements"]).fetchone()[0] <= 10
    assert warnings == []


def test_dynamic_sql_does_not_read_a_long_statement_for_each_row(database, warnings):
    database.execute(f"""
        DO $$ BEGIN
            UPDATE orders SET note = '{"x" * 99_000}';
            FOR id IN 1..60 LOOP EXECUTE format('SELECT aft.emit(%L, %s)', 'a', id); END LOOP;
        END $$
    """)
    assert database.execute(CALLS, ["check_levels"]).fetchone()[0] <= 10
    assert warnings == []


@pytest.mark.parametrize("level", ["read committed", "serializable"])
@pytest.mark.parametrize(
    ("statement", "cause"),
    [
        ("SELECT FROM orders WHERE aft.once(id::text) ORDER BY note LIMIT 5", "LIMIT"),
        ("SELECT aft.emit('t', id) FROM orders OFFSET 5", "OFFSET"),
        ("SELECT FROM orders WHERE pg_temp.asks(id) ORDER BY note LIMIT 5", "LIMIT"),
        ("SELECT DISTINCT aft.emit('t', id / 10) FROM orders", "DISTINCT"),
        ("SELECT DISTINCT ON (note) id FROM orders WHERE aft.once(id::text)", "DISTINCT"),
        ("DELETE FROM orders a USING orders b WHERE a.id = b.id AND aft.once(a.id::text)", "may call"),
        (
            "WITH fresh AS (SELECT FROM orders WHERE aft.once(id::text) AND id IN ( -- few\n"
            " SELECT id / 2 FROM orders)) TABLE fresh",
            "a subquery",
        ),
        ("SELECT FROM joined WHERE id = 1 AND aft.once(id::text)", "a join"),
        ("SELECT FROM (SELECT id FROM orders NATURAL JOIN joined) c WHERE aft.once(id::text)", "a join"),
        (
            "WITH chosen AS (SELECT id FROM orders JOIN orders b USING (id))"
            " SELECT FROM chosen WHERE aft.once(id::text)",
            "a join",
        ),
        ("SELECT FROM orders JOIN orders b USING (id) WHERE aft.once(b.id::text)", "a join"),
        ("SELECT FROM orders a, orders b WHERE a.id = b.id AND aft.once(b.id::text)", "a join"),
        (
            "SELECT FROM orders WHERE id IN (SELECT id / 2 FROM orders) AND pg_temp.asks(id)",
            "a subquery",
        ),
        (
            "DO $$ DECLARE sent text; BEGIN"
            " FOR sent IN SELECT aft.emit('t', id) FROM orders OFFSET 5 LOOP END LOOP; END $$",
            "OFFSET",
        ),
        (
            "MERGE INTO orders USING (SELECT 1 AS id) AS sale ON sale.id = orders.id"
            " WHEN MATCHED AND (SELECT pg_temp.asks(1)) THEN UPDATE SET note = ''"
            " WHEN NOT MATCHED THEN INSERT VALUES (1)",
            "WHEN MATCHED",
        ),
        (
            "INSERT INTO orders VALUES (1)"
            " ON CONFLICT (id) DO UPDATE SET note = '' WHERE (SELECT aft.once('a'))",
            "DO UPDATE",
        ),
    ],
)
def test_a_call_for_the_wrong_rows_gets_a_warning(database, warnings, statement, cause, level):
    database.execute(f"SET TRANSACTION ISOLATION LEVEL {level}")
    database.execute(statement)
    assert [cause in warning for warning in warnings] == [True]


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
def test_a_call_for_the_chosen_rows_gets_none(database, warnings, statement):
    assert database.execute(statement).rowcount == 5
    assert database.execute("SELECT count(*) FROM aft.marks").fetchone() == (5,)
    assert warnings == []


def test_a_column_that_ignores_case_can_be_sent(url, database):
    database.execute("""
        CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
        CREATE TEMP TABLE users AS SELECT 'Ann@Shop' COLLATE caseless AS email;
        SELECT aft.emit(email, email, key => email) FROM users
    """)
    database.commit()
    with aft.start(url) as client:
        sent = [(message.key, message.payload) for message in client.consume("Ann@Shop", "mailer")]
    assert sent == [("Ann@Shop", b"Ann@Shop")]


@pytest.mark.parametrize(
    ("statement", "is_warned"),
    [
        ("SELECT aft.once('alone')", True),
        ("select AFT.ONCE('named') AS once_1;", True),
        ("BEGIN; SELECT aft.once('begun'); COMMIT", False),
        ("SELECT aft.once('first'); SELECT 'work'", False),
        ("SELECT aft.emit('t', 'work') WHERE aft.once('guard')", False),
    ],
)
def test_a_mark_that_commits_without_work_gets_a_warning(url, warnings, statement, is_warned):
    with psycopg.connect(url, autocommit=True) as connection:
        connection.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
        connection.execute(statement)
        with connection.transaction():
            connection.execute("SELECT aft.once('inside')")
    assert ["alone in its transaction" in warning for warning in warnings] == [True] * is_warned
