"""Slow work beside a writer that changes its key during each try."""

import concurrent.futures
import time

import aft
import pytest

from daemon import BINARY

OPTIONS = {"retries": 12, "deadline": 60}
WORK_S = 0.3
"""The time of a try. The door lets a rival wait for its turn for a third of it."""


@pytest.fixture
def client(start):
    with aft.Client(start("--storage", "memory").ipc) as client:
        yield client


@pytest.fixture
def meet_rival(client):
    """Work for a while, during which another thread of the client increments the key."""
    with concurrent.futures.ThreadPoolExecutor() as pool:

        def work():
            pool.submit(client.increment, "hot")
            time.sleep(WORK_S)

        yield work


@pytest.mark.parametrize("name", [None, "aborted before"])
def test_an_increment_in_a_read_atomic_transaction_gets_precedence(client, meet_rival, name):
    def slow(txn):
        txn.increment("hot", 1000)
        meet_rival()

    if name:
        client.resolve(name)
    client.run(slow, id=name, isolation="read-atomic", **OPTIONS)
    assert int(client.get("hot")) // 1000 == 1


@pytest.mark.parametrize("isolation", ["read-atomic", "serializable"])
def test_precedence_lasts_from_the_first_function_to_the_last(client, meet_rival, isolation):
    def chain(name):
        with client.step(id=name, isolation=isolation, name="first") as first:
            first.increment("hot", 1000)
        meet_rival()
        with client.step(first.token, name="second") as second:
            second.put("done", b"1")
        return aft.Uncommitted(None, second.token)

    client.run_dag(chain, **OPTIONS)
    assert int(client.get("hot")) // 1000 == 1


def test_work_that_another_sidecar_starves_is_told_what_to_do(stores):
    url = stores.url("postgres")
    client, stranger = (stores.stack.enter_context(aft.start(url, program=BINARY)) for _ in range(2))

    def early(txn):
        txn.increment("hot", 1000)
        stranger.increment("hot")

    def late(txn):
        stranger.increment("hot")
        txn.increment("hot", 1000)

    with pytest.raises(aft.Conflict, match=r"lost \d times in a row.*last thing before the commit"):
        client.run(early, retries=5, deadline=60)
    assert client.run(late, retries=0).attempts == 1
