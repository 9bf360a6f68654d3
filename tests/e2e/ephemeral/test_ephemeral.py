"""`aft sidecar --ephemeral`: frozen, cut off from its store, and beside other sidecars."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import aft
import pytest

from children import SHARED, Network, Stores, options_of
from daemon import Daemon, run, until
from postgres_server import pgbouncer
from redis_server import Redis

Start = Callable[..., Daemon]


@pytest.fixture
def ephemeral(start: Start) -> Callable[[str, str], tuple[Daemon, aft.Client[bytes]]]:
    def start_one(url: str, name: str) -> tuple[Daemon, aft.Client[bytes]]:
        sidecar = start("--ephemeral", *options_of(url), name=name)
        return sidecar, aft.Client(sidecar.ipc)

    return start_one


Ephemeral = Callable[[str, str], tuple[Daemon, aft.Client[bytes]]]


@pytest.mark.parametrize("kind", SHARED)
def test_each_read_sees_all_acknowledged_commits(
    kind: str, stores: Stores, start: Start, ephemeral: Ephemeral
) -> None:
    url = stores.url(kind)
    resident = aft.Client(start(*options_of(url), name="resident").ipc)
    (_, one), (_, other) = ephemeral(url, "one"), ephemeral(url, "other")
    for number in range(20):
        value = b"%d" % number
        (one, resident)[number % 2].put_many({"a": value, f"new/{number:02}": value})
        assert other.get("a") == value
        with other.transaction() as txn:
            assert txn.get(f"new/{number:02}") == value
            assert txn.get(f"new/{number + 1:02}") is None
        assert len(list(other.scan("new/"))) == number + 1
    one.delete("a")
    assert other.get("a") is None
    assert resident.get("a", fresh=True) is None


@pytest.mark.parametrize("kind", SHARED)
def test_ids_counters_locks_and_watches_hold_between_sidecars(
    kind: str, stores: Stores, start: Start, ephemeral: Ephemeral
) -> None:
    url = stores.url(kind)
    resident = aft.Client(start(*options_of(url), name="resident").ipc)
    clients = [ephemeral(url, "one")[1], ephemeral(url, "other")[1], resident]

    def count(client: aft.Client[bytes]) -> None:
        for number in range(10):
            client.run(lambda txn: txn.increment("once", 1), id=f"id-{number}")
            client.increment("each", 1)

    threads = [threading.Thread(target=count, args=(client,)) for client in clients]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert clients[0].get_many(["once", "each"]) == {"once": b"10", "each": b"30"}
    with clients[0].lock("job"):
        for other in clients[1:]:
            with pytest.raises(aft.LockHeld), other.lock("job", wait=0):
                pass
    with clients[1].lock("job", wait=10):
        pass


@pytest.mark.parametrize("kind", SHARED)
def test_the_first_request_after_a_thaw_succeeds_without_the_old_connection(
    kind: str, stores: Stores, ephemeral: Ephemeral
) -> None:
    url = stores.url(kind)
    _, writer = ephemeral(url, "writer")
    with contextlib.closing(Network(url)) as network:
        frozen, client = ephemeral(network.url, "frozen")
        client.put("stock", b"old")
        assert client.get("stock") == b"old"
        frozen.pause()
        network.drop_connections()
        writer.put("stock", b"new")
        # Longer than the time for which a request may wait.
        time.sleep(4.2)
        frozen.resume()
        with client.transaction() as txn:
            assert txn.get("stock") == b"new"
            txn.put("stock", b"newer")
        # No clock tells of this loss.
        network.drop_connections()
        with client.transaction() as txn:
            assert txn.get("stock") == b"newer"


@pytest.mark.parametrize("kind", SHARED)
def test_concurrent_requests_leave_one_connection(
    kind: str, stores: Stores, ephemeral: Ephemeral
) -> None:
    with contextlib.closing(Network(stores.url(kind))) as network, ThreadPoolExecutor(8) as pool:
        _, client = ephemeral(network.url, "one")
        list(pool.map(lambda number: client.put(f"key/{number}", b"value"), range(200)))
        # On a busy machine, the sidecar may have replaced a connection that was slow.
        until(lambda: len(network.open) == 1)


def test_a_restart_of_redis_without_its_data_is_noticed(stores: Stores, ephemeral: Ephemeral) -> None:
    redis = Redis(stores.place).start()
    stores.stack.callback(redis.kill)
    _, client = ephemeral(redis.url, "one")
    client.put("stock", b"lost")
    assert client.get("stock") == b"lost"
    redis.kill()
    redis.start()
    assert client.run(lambda txn: txn.get("stock")).value is None
    # The sidecar may notice the restart only now, and then refuses what is under way.
    client.run(lambda txn: txn.put("stock", b"new"))
    assert client.run(lambda txn: txn.get("stock")).value == b"new"


def test_only_the_socket_call_is_open(start: Start) -> None:
    sidecar = start("--ephemeral")
    assert [path.name for path in sidecar.ipc.iterdir() if path.is_socket()] == ["call"]


def test_other_stores_name_the_way_that_works(place: Path, stores: Stores) -> None:
    cluster = Redis(place).start_cluster()
    stores.stack.callback(cluster.kill)
    for options in (("--storage", "anna"), ("--storage", "s3"), options_of(cluster.url)):
        ended = run("sidecar", "--ephemeral", "--ipc-dir", str(place / "ipc"), *options)
        assert ended.returncode != 0
        assert "Run a permanent aft sidecar" in ended.stderr


def test_sidecars_share_one_connection_of_pgbouncer(stores: Stores, ephemeral: Ephemeral) -> None:
    stores.url("postgres")
    with pgbouncer(stores.postgres) as url:
        clients = [ephemeral(url, f"n{number}")[1] for number in range(3)]
        for client in clients * 5:
            client.run(lambda txn: txn.increment("count", 1), isolation="serializable")
        assert clients[0].get("count") == b"15"
