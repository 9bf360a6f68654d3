"""The version index is a cache on the embedded store, on Redis and on PostgreSQL."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import aft
import pytest

from daemon import Daemon, until
from ports import free_offset
from postgres_server import Postgres
from redis_server import Redis
from test_deleted_keys import store

__all__ = ["store"]

# More than a start reads.
KEYS = 21_000


def name(number: int) -> str:
    return f"key/{number:05}"


def fill(client: aft.Client) -> None:
    for first in range(0, KEYS, 1_000):
        client.put_many({name(number): b"old" for number in range(first, first + 1_000)})


def test_a_sidecar_starts_empty_on_a_large_store(start: Callable[..., Daemon], store: list[str]) -> None:
    loader = start(*store)
    with aft.Client(loader.ipc) as client:
        fill(client)
    assert loader.terminate() == 0

    daemon = start(*store)
    assert daemon.status()["node"]["keys"] == 0
    with aft.Client(daemon.ipc) as client, aft.Client(daemon.ipc) as writer:
        with client.transaction() as report:
            assert report.get(name(0)) == b"old"
            writer.put_many({name(0): b"new", name(KEYS - 1): b"new", "key/added": b"new"})
            assert report.get(name(KEYS - 1)) == b"old"
            assert report.get("key/added") is None
        assert client.get(name(KEYS - 1)) == b"new"
        assert list(client.scan("key/2099", limit=2)) == [name(20_990), name(20_991)]


@pytest.fixture(params=["redis", "postgres"])
def server(request: pytest.FixtureRequest, place: Path) -> Iterator[tuple[Redis | Postgres, list[str]]]:
    """A server that keeps its data over a kill, with the options of its sidecars."""
    if request.param == "redis":
        redis = Redis(place, "--appendonly", "yes", "--appendfsync", "always").start()
        yield redis, ["--storage", "redis", "--redis-url", redis.url]
        redis.kill()
    else:
        postgres = Postgres().start()
        yield postgres, ["--storage", "postgres", "--postgres-url", postgres.url, "--create"]
        postgres.close()


def test_a_sidecar_goes_on_at_the_end_of_a_long_log_after_its_store_has_restarted(
    start: Callable[..., Daemon], server: tuple[Redis | Postgres, list[str]]
) -> None:
    process, options = server
    daemon = start(*options)
    with aft.Client(daemon.ipc) as client:
        fill(client)
    assert daemon.status()["node"]["keys"] >= KEYS
    process.kill()
    process.start()
    until(lambda: daemon.status()["node"]["keys"] < KEYS, 60)

    other = start(*options, "--port-offset", free_offset(), name="other")
    with aft.Client(daemon.ipc) as client, aft.Client(other.ipc) as elsewhere:
        assert client.get(name(KEYS - 1), fresh=True) == b"old"
        elsewhere.put(name(KEYS - 1), b"new")
        assert client.get(name(KEYS - 1), fresh=True) == b"new"
        assert list(client.scan("key/2099", limit=2)) == [name(20_990), name(20_991)]
    assert daemon.status()["node"]["keys"] < 100
