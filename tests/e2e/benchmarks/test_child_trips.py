"""How often a child of `aft.start` or a daemon calls its store. That decides a distant call's time."""

import contextlib
import re
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import aft
import pytest

from children import SHARED, options_of, relay
from daemon import BINARY, until
from postgres_server import pgbouncer
from published import KEYS, in_batches, transfer, transfer_under_an_id

TRIES = 20
PAGE = {f"page/{number:03}": b"%d" % number for number in range(700)}


@pytest.fixture(params=SHARED)
def kind(request):
    return request.param


@pytest.fixture
def distant(kind, stores):
    """The URL of a store, and a function that counts the round trips of some work."""
    events = []

    def delay(_):
        # The requests that a sidecar sends together arrive before the first reply.
        events.append("?")
        time.sleep(0.005)

    def trips_of(work):
        events.clear()
        work()
        return "".join(events).count("?!")

    with relay(stores.url(kind), delay, lambda _: events.append("!")) as url:
        # Check-ins and the collector add calls to some tries.
        yield url, lambda work, tries=TRIES: min(trips_of(work) for _ in range(tries))


@pytest.fixture
def counted(distant):
    url, trips = distant
    with aft.start(url, program=BINARY) as client:
        client.put_many(KEYS | PAGE)
        yield client, trips


def test_a_get_takes_one_trip(counted):
    client, trips = counted
    assert trips(lambda: client.get("a")) == 1


def test_a_transfer_takes_two_trips_and_one_more_for_an_id(counted):
    client, trips = counted
    assert trips(lambda: client.run(transfer, isolation="update-atomic")) == 2
    assert trips(lambda: transfer_under_an_id(client)) == 3


def test_named_keys_travel_with_the_id(counted):
    client, trips = counted
    until(lambda: trips(lambda: transfer_under_an_id(client, keys=["a", "b"])) == 2, 60)


def test_sixteen_threads_share_trips(counted):
    client, trips = counted

    def update(number):
        key = f"page/{number:03}"
        client.run(
            lambda txn: txn.put(key, txn.get(key)), id=uuid.uuid4().hex, isolation="update-atomic"
        )

    with ThreadPoolExecutor(16) as threads:
        assert trips(lambda: list(threads.map(update, range(16))), 5) < 3 * 16


def test_a_daemon_asks_only_for_ids_listings_and_commits(distant, start):
    url, trips = distant
    with aft.Client(start(*options_of(url)).ipc) as client:
        client.put_many(KEYS | PAGE)
        assert trips(lambda: client.get("a")) == 0
        assert trips(lambda: transfer_under_an_id(client)) <= 2
        assert trips(lambda: client.run(in_batches)) <= 1
        assert trips(lambda: list(client.items("page/", limit=20))) <= 1


@pytest.mark.parametrize("how", [{}, {"delay": 0.001}, {"key": "k"}], ids=["plain", "delayed", "keyed"])
def test_a_message_takes_one_trip_to_send_and_two_to_deliver(counted, how):
    client, trips = counted
    # The store names such long keys by their hashes.
    for topic in ("jobs", "t" * 1000):
        client.declare_group(topic, "g", shared=True)

        def emit(txn, topic=topic):
            txn.emit(topic, b"job", **how | ({"key": uuid.uuid4().hex} if "key" in how else {}))

        assert trips(lambda: client.run(emit)) == 1
        with contextlib.closing(client.consume(topic, "g", wait=60)) as messages:
            assert trips(lambda: next(messages)) <= 2


@pytest.mark.timed
def test_a_short_job_of_a_backlog_takes_one_trip(counted):
    client, trips = counted
    client.declare_group("jobs", "g", shared=True)
    client.run(lambda txn: [txn.emit("jobs", b"job") for _ in range(1000)] and None)
    with contextlib.closing(client.consume("jobs", "g")) as messages:
        until(lambda: trips(lambda: [next(messages) for _ in range(3)]) == 3, 60)


@pytest.mark.parametrize("is_pooled", [False, True])
def test_postgres_gets_prepared_statements_unless_a_pooler_is_in_between(stores, is_pooled):
    url, requests = stores.url("postgres"), []
    if is_pooled:
        url = stores.stack.enter_context(pgbouncer(stores.postgres))
    with relay(url, requests.append) as counted, aft.start(counted, program=BINARY) as client:
        client.put_many(KEYS)
        for _ in range(TRIES):
            transfer_under_an_id(client, keys=["a", "b"])
    texts = b"".join(requests).count(b'"aft".decide_single($1')
    assert (texts > TRIES) == is_pooled


@pytest.mark.parametrize("reverse", [False, True])
def test_a_page_with_values_takes_one_trip(counted, reverse):
    client, trips = counted
    expected = sorted(PAGE.items(), reverse=reverse)

    def read_page():
        assert list(client.items("page/", limit=20, reverse=reverse)) == expected[:20]

    assert trips(read_page) == 1
    # The store brings the values of the first keys only.
    assert list(client.items("page/", reverse=reverse)) == expected


def test_a_small_commit_looks_up_no_key_that_it_overwrites(counted):
    client, trips = counted
    assert trips(lambda: client.put("a", b"new")) == 1
    assert trips(lambda: client.run(in_batches)) == 3
    assert trips(lambda: client.put("a", bytes(300_000))) == 2


def test_the_first_put_of_a_child_waits_for_no_listing(stores):
    url, requests = stores.url("redis"), []
    with relay(url, requests.append) as counted:
        # The first child sends the texts of the scripts.
        for _ in range(2):
            with aft.start(counted, program=BINARY) as client:
                requests.clear()
                client.put("a", b"new")
                sent = b"".join(requests)
    assert b"ZRANGEBYLEX" not in sent[: sent.index(b"new")]


def test_the_waiter_for_a_lock_reads_the_record_once_before_its_grant(stores):
    url, requests = stores.url("redis"), []

    def calls():
        return sum(b"record/l" in call for call in b"".join(requests).split(b"EVALSHA"))

    def take():
        with waiter.lock("l"):
            return calls()

    def calls_of_a_hand_over():
        with holder.lock("l"):
            requests.clear()
            taken = thread.submit(take)
            # Two requests of the waiter read and commit, and the second one then looks.
            until(lambda: calls() >= 5 and holder.lock_status("l").waiters, 60)
        return taken.result(60) - 5

    with (
        relay(url, requests.append) as counted,
        aft.start(url, program=BINARY) as holder,
        aft.start(counted, program=BINARY) as waiter,
        ThreadPoolExecutor(1) as thread,
    ):
        # Polls add calls to some tries.
        until(lambda: all(calls_of_a_hand_over() == 2 for _ in range(3)), 60)


@pytest.mark.parametrize("isolation", ["read-atomic", "serializable"])
def test_a_chain_takes_at_most_one_trip_more_than_one_function(distant, isolation):
    url, trips = distant
    with (
        aft.start(url, program=BINARY) as first,
        aft.start(url, program=BINARY, flags=["--log", "warn"]) as last,
    ):
        first.put_many(KEYS)

        def work(txn, key):
            txn.put(key, txn.get(key)[:100])
            txn.put(f"{key}/note", b"n" * 1000)

        def alone():
            with first.transaction(aft.new_id(), isolation=isolation) as txn:
                work(txn, "a")
                work(txn, "b")

        def chain():
            with first.step(isolation=isolation, id=aft.new_id(), name="first") as txn:
                work(txn, "a")
            with last.step(txn.token, name="next") as txn:
                pass
            with last.step(txn.token, name="last") as txn:
                work(txn, "b")
                txn.commit()

        # Without guards, the commit of a chain first checks that the store has lost none of its reads.
        allowed = trips(alone) + (isolation == "read-atomic")
        # Two sidecars check in twice as often.
        until(lambda: trips(chain, 1) <= allowed, 60)


def test_a_daemon_scans_the_log_of_redis_in_one_request(stores, start):
    requests = []
    scan = re.compile(rb"INFO\r\n.*replication.*EVALSHA.*TIME\r\n", re.DOTALL)
    with relay(stores.url("redis"), requests.append) as counted:
        daemon = start(*options_of(counted))
        until(lambda: any(map(scan.search, requests)))
        daemon.kill()
