"""How often a child of `aft.start` calls its store. With a distant store, that decides a call's time."""

import aft
import pytest

from children import SHARED, relay
from daemon import BINARY
from published import KEYS, in_batches, transfer, transfer_under_an_id

TRIES = 20
PAGE = {f"page/{number:03}": b"%d" % number for number in range(700)}


@pytest.fixture(params=SHARED)
def kind(request):
    return request.param


@pytest.fixture
def counted(kind, stores):
    """A client, and a function that counts the round trips of some work."""
    events = []
    with (
        relay(stores.url(kind), lambda _: events.append("?"), lambda _: events.append("!")) as url,
        aft.start(url, program=BINARY) as client,
    ):
        client.put_many(KEYS | PAGE)

        def trips_of(work):
            events.clear()
            work()
            return "".join(events).count("?!")

        # Check-ins and the collector add calls to some tries.
        yield client, lambda work: min(trips_of(work) for _ in range(TRIES))


def test_a_get_takes_one_trip(counted):
    client, trips = counted
    assert trips(lambda: client.get("a")) == 1


def test_a_transfer_takes_two_trips_and_one_more_for_an_id(counted):
    client, trips = counted
    assert trips(lambda: client.run(transfer, isolation="update-atomic")) == 2
    assert trips(lambda: transfer_under_an_id(client)) == 3


@pytest.mark.parametrize("reverse", [False, True])
def test_a_page_with_values_takes_one_trip(counted, reverse):
    client, trips = counted
    expected = sorted(PAGE.items(), reverse=reverse)

    def read_page():
        assert list(client.items("page/", limit=20, reverse=reverse)) == expected[:20]

    assert trips(read_page) == 1
    # The store brings the values of the first keys only.
    assert list(client.items("page/", reverse=reverse)) == expected


def test_a_small_commit_on_redis_looks_up_no_key_that_it_overwrites(counted, kind):
    client, trips = counted
    look_up = 1 if kind == "postgres" else 0
    assert trips(lambda: client.put("a", b"new")) == 1 + look_up
    assert trips(lambda: client.run(in_batches)) == 3 + look_up
    assert trips(lambda: client.run(lambda txn: txn.emit("jobs", b"job") and None)) == 1 + look_up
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
