"""A large value crosses a slow link to its store once, however long that takes."""

from __future__ import annotations

import contextlib
import os
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import aft
import pytest

from children import SHARED, Network, Stores, options_of, relay
from daemon import Daemon, until
from ministack import CREDENTIALS, S3, DynamoDb
from redis_server import Redis

#: The value needs longer than a get has, and longer than the time limits of each store.
VALUE = os.urandom(5 << 20)
BYTES_A_SECOND = 1 << 20


class Direction:
    """One direction of a link that all connections share."""

    def __init__(self) -> None:
        self.carried = 0
        self._free_at = 0.0
        self._lock = threading.Lock()

    def carry(self, data: bytes) -> None:
        with self._lock:
            self.carried += len(data)
            self._free_at = max(self._free_at, time.monotonic()) + len(data) / BYTES_A_SECOND
            arrives_at = self._free_at
        time.sleep(max(0, arrives_at - time.monotonic()))


def read(client: aft.Client[bytes]) -> bytes | None:
    with contextlib.suppress(aft.RetryableError):
        return client.get("old")
    return None


def check_transfers(url: str, connect: Callable[[str], aft.Client[bytes]]) -> None:
    """Read one value, and write another one, each over a slow link of its own."""
    with connect(url) as client:
        client.run(lambda txn: txn.put("old", VALUE), deadline=60)
    up, down = Direction(), Direction()
    with (
        relay(url, before_request=up.carry, piece_bytes=1 << 16) as for_writer,
        relay(url, before_reply=down.carry, piece_bytes=1 << 16) as for_reader,
        connect(for_writer) as writer,
        connect(for_reader) as reader,
        ThreadPoolExecutor() as threads,
    ):
        written = threads.submit(writer.run, lambda txn: txn.put("new", VALUE), deadline=60)
        assert until(lambda: read(reader), 60) == VALUE
        written.result()
    # DynamoDB needs a third more, for Base64.
    assert max(up.carried, down.carried) < len(VALUE) * 1.6


@pytest.fixture
def connect(start: Callable[..., Daemon]) -> Callable[..., aft.Client[bytes]]:
    """Start a sidecar of a new name, and give its client."""
    names = iter(range(10))
    return lambda *options: aft.Client(start(*options, name=f"node-{next(names)}").ipc)


@pytest.mark.parametrize("kind", [DynamoDb, S3])
def test_on_amazon(
    kind: type[DynamoDb | S3],
    place: Path,
    connect: Callable[..., aft.Client[bytes]],
    request: pytest.FixtureRequest,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name in CREDENTIALS.keys() - os.environ.keys():
        monkeypatch.setenv(name, CREDENTIALS[name])
    store = kind(place / "server")
    request.addfinalizer(store.kill)
    check_transfers(
        store.url, lambda url: connect(*(one.replace(store.url, url) for one in store.options))
    )


@pytest.mark.parametrize("kind", SHARED)
def test_on_a_server(kind: str, stores: Stores, connect: Callable[..., aft.Client[bytes]]) -> None:
    check_transfers(stores.url(kind), lambda url: connect(*options_of(url), f"--{kind}-timeout=2s"))


@pytest.mark.parametrize("kind", SHARED)
def test_in_a_child(kind: str, stores: Stores) -> None:
    check_transfers(stores.url(kind), lambda url: aft.start(url, flags=[f"--{kind}-timeout=2s"]))


def test_on_a_redis_cluster(
    place: Path, connect: Callable[..., aft.Client[bytes]], request: pytest.FixtureRequest
) -> None:
    redis = Redis(place, "--appendonly", "yes").start_cluster()
    request.addfinalizer(redis.kill)
    with connect(*options_of(redis.url), "--redis-isolation=false") as client:
        client.run(lambda txn: txn.put("old", VALUE), deadline=60)
    up, down = Direction(), Direction()
    with relay(redis.url, up.carry, down.carry, piece_bytes=1 << 16) as url:
        # A cluster tells its clients where to connect.
        redis.cli("CONFIG", "SET", "cluster-announce-port", url.rpartition(":")[2])
        redis.cli("CONFIG", "SET", "cluster-announce-ip", "127.0.0.1")
        with (
            connect(*options_of(url), "--redis-isolation=false", "--redis-timeout=2s") as client,
            ThreadPoolExecutor() as threads,
        ):
            written = threads.submit(client.run, lambda txn: txn.put("new", VALUE), deadline=60)
            assert until(lambda: read(client), 60) == VALUE
            written.result()
    assert len(VALUE) < min(up.carried, down.carried) <= max(up.carried, down.carried) < len(VALUE) * 1.6


@pytest.mark.parametrize("kind", SHARED)
def test_a_transfer_that_stalls_begins_anew(kind: str, stores: Stores) -> None:
    url = stores.url(kind)
    with aft.start(url) as client:
        client.run(lambda txn: txn.put("old", VALUE), deadline=60)
    carried = 0

    def cut_once(data: bytes) -> None:
        nonlocal carried
        if carried < len(VALUE) // 2 <= carried + len(data):
            network.drop_connections()
        carried += len(data)

    with (
        relay(url, before_reply=cut_once) as behind,
        contextlib.closing(Network(behind)) as network,
        aft.start(network.url) as client,
    ):
        assert until(lambda: read(client), 60) == VALUE
    assert carried > len(VALUE) * 1.4
