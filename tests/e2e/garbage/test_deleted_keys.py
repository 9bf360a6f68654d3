"""Deleted keys stay in each store for a while. They make neither a scan nor a guarded commit fail."""

import aft
import pytest

from daemon import until
from postgres_server import Postgres
from redis_server import Redis

# More than a commit may have guards.
DELETED = 11_000
FORGETS_SOON = ("--txn-timeout", "3s", "--txn-lifetime", "4s", "--clock-bound", "1s")


@pytest.fixture(params=["embedded", "redis", "postgres"])
def store(request, place):
    if request.param == "embedded":
        yield []
    elif request.param == "redis":
        redis = Redis(place).start()
        yield ["--storage", "redis", "--redis-url", redis.url]
        redis.kill()
    else:
        postgres = Postgres()
        postgres.start()
        yield ["--storage", "postgres", "--postgres-url", postgres.url, "--create"]
        postgres.close()


def test_a_serializable_transaction_takes_the_head_of_a_queue(start, store):
    with aft.Client(start(*store).ipc) as client:
        for first in range(0, DELETED, 1_000):
            client.delete_many([f"job/{number:05}" for number in range(first, first + 1_000)])
        client.put_many({"job/x": b"", "job/y": b""})

        def take(txn):
            [key] = txn.scan("job/", limit=1)
            txn.delete(key)
            return key

        def take_beside_a_rival(txn):
            assert take(txn) == "job/y"
            client.put("job/05000", b"urgent")

        assert client.run(take, isolation="serializable").value == "job/x"
        with pytest.raises(aft.Conflict, match="job/05000"):
            client.run(take_beside_a_rival, isolation="serializable", retries=0)
        assert client.run(take, isolation="serializable").value == "job/05000"


def test_a_deletion_that_the_sidecar_has_forgotten_is_no_rival(start, store):
    daemon = start(*store, *FORGETS_SOON)
    with aft.Client(daemon.ipc) as client:
        client.put("lock", b"earlier")
        client.delete("lock")
        until(lambda: daemon.status()["node"]["keys"] == 0)
        with client.transaction(isolation="update-atomic") as txn:
            assert txn.put_if_absent("lock", b"mine")
        assert client.get("lock") == b"mine"
