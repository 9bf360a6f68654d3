"""The version index is a cache on the embedded store, on Redis and on PostgreSQL."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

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


def test_eviction_keeps_up_with_a_scan(start: Callable[..., Daemon], store: list[str]) -> None:
    daemon = start(*store, "--index-keys-max", "100")
    with aft.Client(daemon.ipc) as client:
        for first in range(0, 3 * KEYS, 1_000):
            client.put_many({name(number): b"" for number in range(first, first + 1_000)})
        until(lambda: daemon.status()["node"]["keys"] <= 100)
        sizes = [daemon.status()["node"]["keys"] for key in client.scan("key/") if key.endswith("0000")]
    assert len(sizes) == 7
    assert max(sizes) < 8_000, sizes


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


def test_an_uncached_get_is_one_call_of_the_store(
    start: Callable[..., Daemon], server: tuple[Redis | Postgres, list[str]]
) -> None:
    loader = start(*server[1])
    with aft.Client(loader.ipc) as client:
        fill(client)
    assert loader.terminate() == 0

    daemon = start(*server[1])
    with aft.Client(daemon.ipc) as client:
        assert [client.get(name(number)) for number in range(0, KEYS, 1_000)] == [b"old"] * 21
    reads = r'aft_store_call_seconds_count\{call="(?:latest_versions|versions|older_versions)"\}'
    assert daemon.counter(reads) == 21


def test_the_index_keeps_its_limit_in_bytes(start: Callable[..., Daemon], store: list[str]) -> None:
    daemon = start(*store, "--index-bytes-max", "256KiB")
    with aft.Client(daemon.ipc) as client:
        for number in range(600):
            client.put(name(number) + "x" * 900, b"long")
        until(lambda: daemon.status()["node"]["keys"] < 256)
        assert client.get(name(0) + "x" * 900) == b"long"


def test_the_versions_of_a_hot_key_leave_a_full_index(
    start: Callable[..., Daemon], store: list[str]
) -> None:
    daemon = start(*store, "--index-bytes-max", "16KiB")
    with aft.Client(daemon.ipc) as client, aft.Client(daemon.ipc) as writer:
        writer.put_many({"hot": b"first", "cold": b"first"})
        with client.transaction() as report:
            assert report.get("cold") == b"first"
            writer.put_many({"hot": b"second", "cold": b"second"})
            for number in range(300):
                writer.put_many({"hot": b"%d" % number, "cold": b"%d" % number})
            assert daemon.status()["node"]["versions"] < 100
            assert report.get("hot") == b"first"


def aborted_reports(daemon: Daemon, prefix: str) -> int:
    """Runs reports that read six keys one by one, with a commit of three keys before each read."""
    keys, random, aborted = [f"{prefix}/{number}" for number in range(12)], Random(1), 0
    with aft.Client(daemon.ipc) as client, aft.Client(daemon.ipc) as writer:
        writer.put_many(dict.fromkeys(keys, b"old"))
        for _ in range(25):
            steps = [(key, random.sample(keys, 3)) for key in random.sample(keys, 6)]
            try:
                with client.transaction() as report:
                    for key, written in steps:
                        writer.put_many(dict.fromkeys(written, b"new"))
                        assert report.get(key)
            except aft.AftError:
                aborted += 1
    return aborted


def test_a_tiny_index_aborts_no_more_reports_than_a_full_one(
    start: Callable[..., Daemon], store: list[str]
) -> None:
    full = start(*store)
    with_full_index = aborted_reports(full, "full")
    assert full.terminate() == 0
    tiny = start(*store, "--index-keys-max", "1", "--index-bytes-max", "1KiB")
    assert aborted_reports(tiny, "tiny") <= with_full_index
    assert tiny.counter("aft_heads_looked_up_total") > 50
