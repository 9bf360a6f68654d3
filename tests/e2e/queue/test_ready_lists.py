"""The ready lists are only an index: what operators do to a store must not stop its queue."""

from __future__ import annotations

import subprocess

import aft
import psycopg
import pytest

from children import SHARED, Stores
from daemon import BINARY, until
from releases import RELEASES, git

MONTH_MS = 30 * 86_400_000


def passes(client: aft.Client, topic: str = "jobs") -> bool:
    """Whether a new message is delivered, and no other."""
    client.run(lambda txn: txn.emit(topic, b"new") and None)
    return [message.payload for message in client.consume(topic, "g")] == [b"new"]


def started(stores: Stores, url: str) -> aft.Client:
    return stores.stack.enter_context(aft.start(url, program=BINARY, deadline=60))


def with_tables_of_last_release(stores: Stores) -> str:
    url = stores.url("postgres")
    schema = git("show", f"{RELEASES['0.4.0']}:crates/stores/postgres/src/schema.sql").decode()
    stores.postgres.load("CREATE SCHEMA aft;" + schema)
    return url


def test_the_queue_goes_on_after_a_dump_without_lists_is_restored_in_place(stores: Stores) -> None:
    url, dump = with_tables_of_last_release(stores), stores.place / "dump"
    subprocess.run(["pg_dump", "--schema=aft", "-Fc", "-f", dump, url], check=True)
    with aft.start(url, program=BINARY, deadline=60) as before:
        assert passes(before)
    # It complains that it cannot drop the schema, which still has the lists.
    subprocess.run(["pg_restore", "--clean", "--if-exists", "-d", url, dump], check=False)
    assert stores.postgres.sql("SELECT count(*) FROM aft.versions") == "0"
    after = started(stores, url)
    assert [passes(after), passes(after), passes(after, "other")] == [True] * 3


def test_the_first_consumer_adds_the_trigger_and_does_not_wait_for_a_vacuum(stores):
    url = stores.url("postgres")
    client = started(stores, url)
    triggers = "SELECT count(*) FROM pg_trigger WHERE tgname = 'ready_change'"
    client.declare_group("jobs", "g", shared=True)
    client.run(lambda txn: txn.emit("jobs", b"early"))
    assert client.groups("jobs")[0].backlog == 1
    with psycopg.connect(url) as vacuum:
        vacuum.execute("LOCK TABLE aft.versions IN SHARE UPDATE EXCLUSIVE MODE")
        assert [message.payload for message in client.consume("jobs", "g")] == [b"early"]
        assert (passes(client), stores.postgres.sql(triggers)) == (True, "0")
    until(lambda: passes(client) and stores.postgres.sql(triggers) == "1", 60)
    assert passes(client)


def test_a_user_who_could_dump_the_store_still_can_when_it_has_lists(stores: Stores) -> None:
    url = with_tables_of_last_release(stores)
    stores.postgres.sql(
        'CREATE ROLE "Backup" LOGIN; GRANT USAGE ON SCHEMA aft TO "Backup";'
        'GRANT SELECT ON ALL TABLES IN SCHEMA aft TO "Backup"'
    )
    stores.stack.callback(stores.postgres.sql, 'DROP OWNED BY "Backup"; DROP ROLE "Backup"')
    assert passes(started(stores, url))
    dump = subprocess.check_output(["pg_dump", "--schema=aft", stores.postgres.url_of("Backup")])
    assert b"ready_lists" in dump


def test_a_list_from_a_server_with_higher_transaction_numbers_gets_new_messages(stores: Stores) -> None:
    url = stores.url("postgres")
    with aft.start(url, program=BINARY, deadline=60) as consumer:
        assert passes(consumer)
    stores.postgres.sql("UPDATE aft.ready_marks SET changes_from = '999999999', server_start = 'epoch'")
    assert passes(started(stores, url))


def age_the_lists(stores: Stores) -> None:
    if stores.redis is None:
        stores.postgres.sql(f"UPDATE aft.ready_lists SET used_ms = used_ms - {MONTH_MS}")
        return
    (used,) = stores.redis.cli("KEYS", "*:ready:2:used").split()
    for name in stores.redis.cli("ZRANGE", used, "0", "-1").splitlines():
        stores.redis.cli("ZINCRBY", used, str(-MONTH_MS), name)


def count_of_lists(stores: Stores) -> int:
    if stores.redis is None:
        return int(stores.postgres.sql("SELECT count(*) FROM aft.ready_lists"))
    return int(stores.redis.cli("ZCARD", stores.redis.cli("KEYS", "*:ready:2:used")))


@pytest.mark.parametrize("kind", SHARED)
def test_the_lists_of_quiet_topics_leave_and_come_back_when_needed(kind: str, stores: Stores) -> None:
    url = stores.url(kind)
    with aft.start(url, program=BINARY, deadline=60) as earlier:
        assert all(passes(earlier, f"reply-{number}") for number in range(5))
    assert count_of_lists(stores) == 5
    age_the_lists(stores)
    client = started(stores, url)
    assert passes(client)
    assert count_of_lists(stores) == 1
    assert passes(client, "reply-3")
