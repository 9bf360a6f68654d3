"""A Redis server comes back without a deletion that it had acknowledged."""

import aft
import pytest

from new_server import new_server_noticed_by
from redis_server import Redis


@pytest.fixture(params=["server", "cluster"])
def redis(request, place):
    redis = Redis(place)
    yield redis.start_cluster() if request.param == "cluster" else redis.start()
    redis.kill()


def test_the_key_is_back_beside_the_rest_of_its_commit(redis, start):
    daemon = start("--storage", "redis", "--redis-url", redis.url, "--redis-isolation=false")
    with aft.Client(daemon.ipc) as client:
        with client.transaction() as txn:
            txn.put("a", b"1")
            txn.put("b", b"1")
        assert redis.cli("SAVE") == "OK"
        client.delete("b")
        assert client.get("b") is None
        with new_server_noticed_by(daemon):
            redis.kill()
            redis.start()
        assert client.get("b") == b"1"
        with client.transaction() as txn:
            assert dict(txn.scan(values=True)) == {"a": b"1", "b": b"1"}
