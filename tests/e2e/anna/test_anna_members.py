"""Anna's storage nodes die, lose data, join and leave. Each name has one replica, as by default."""

from __future__ import annotations

import signal
import socket
import time
from collections.abc import Callable, Iterator

import aft
import pytest

from anna import IP, Reader, Server, ours, storage
from cluster import Cluster
from daemon import Daemon, until
from ports import free_anna_offset, free_offset
from wire import COMMITTED, Raw

pytestmark = ours
PATIENCE_S = 120


class Members:
    """Three servers without a disk. The first one is the sidecars' routing node."""

    def __init__(self) -> None:
        offsets = [free_anna_offset() for _ in range(3)]
        more = ("--members", ",".join(f"{IP}+{offset}" for offset in offsets))
        self.servers = [Server(offset=offset, more=more) for offset in offsets]
        self.first, _, self.last = self.servers

    def let_last_leave(self) -> None:
        for server in self.servers[:-1]:
            server.post("/depart", member=f"{IP}+{self.last.offset}")
        received = self.received()
        values = self.last.live_objects()
        self.last.post("/leave")
        until(lambda: self.received() - received >= values, PATIENCE_S)
        self.last.kill()

    def received(self) -> int:
        return sum(server.count("gossip_keys_received") for server in self.servers[:-1])


@pytest.fixture
def members() -> Iterator[Members]:
    started = Members()
    yield started
    for server in started.servers:
        server.kill()


@pytest.fixture
def serve_on(members: Members, start: Callable[..., Daemon], offset: str) -> Callable[..., Daemon]:
    options = storage(members.first, "--port-offset", offset, "--anna-lands-within", "1")
    # Data that is only moving between the members can look lost, too.
    return lambda *more: start(*options, "--anna-accept-data-loss", *more)


def value(key: str, count: int) -> bytes:
    """Is so large that a part of the log holds only a few commits."""
    return f"{key} {count}".encode().ljust(4000)


def count_to(daemon: Daemon, store: Reader, keys: list[str], last: int) -> None:
    with aft.Client(daemon.ipc, deadline=PATIENCE_S) as client:
        for count in range(1, last + 1):
            for key in keys:
                client.put(key, value(key, count))
    store.until_published({key: value(key, last) for key in keys}, PATIENCE_S)


def read(daemon: Daemon, keys: list[str]) -> dict[str, bytes | None]:
    with aft.Client(daemon.ipc, deadline=PATIENCE_S) as client:
        return {key: client.get(key) for key in keys}


@pytest.mark.parametrize("writes", [1, 3], ids=["only version", "older versions"])
@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
def test_values_that_survive_an_empty_return_are_read(
    members: Members, serve_on: Callable[..., Daemon], writes: int, restarts: bool
) -> None:
    keys, daemon = [f"key {number}" for number in range(80)], serve_on("--cache-bytes-max", "100")
    with Reader(members.first.routing) as store:
        count_to(daemon, store, keys, writes)
    if restarts:
        assert daemon.terminate() == 0
    members.last.kill()
    members.last.start()
    daemon = serve_on() if restarts else daemon
    with Reader(members.first.routing) as store:
        survivors = [key for key in keys if store.published(key)]
        assert 0 < len(survivors) < len(keys)
        assert read(daemon, survivors) == {key: value(key, writes) for key in survivors}
        assert daemon.counter("aft_store_data_lost") == 1
        daemon.wait_for_log("anna.data_lost")
        count_to(daemon, store, keys, 1)
    assert read(daemon, keys) == {key: value(key, 1) for key in keys}


def test_cached_values_give_way_to_survivors_whose_commits_the_sidecar_has_not_heard_of(
    members: Members, serve_on: Callable[..., Daemon], start: Callable[..., Daemon]
) -> None:
    keys, reader = [f"key {number}" for number in range(40)], serve_on()
    with Reader(members.first.routing) as store:
        count_to(reader, store, keys, 1)
        writer = start(*storage(members.first, "--port-offset", free_offset()), name="writer")
        reader.pause()
        count_to(writer, store, keys, 2)
    writer.kill()
    members.last.kill()
    members.last.start()
    reader.resume()
    with Reader(members.first.routing) as store:
        survivors = [key for key in keys if store.published(key)]
    assert 0 < len(survivors) < len(keys)
    until(lambda: read(reader, survivors) == {key: value(key, 2) for key in survivors}, PATIENCE_S)
    until(lambda: read(reader, survivors) and "anna.witness_missing" in reader.logged(), PATIENCE_S)


def test_no_value_is_lost_when_a_node_leaves_in_order_and_another_joins(
    members: Members, serve_on: Callable[..., Daemon]
) -> None:
    keys, daemon = [f"key {number}" for number in range(30)], serve_on("--cache-bytes-max", "100")
    for count, change in enumerate([members.let_last_leave, members.last.start], start=1):
        with Reader(members.first.routing) as store:
            count_to(daemon, store, keys, count)
        change()
        wanted = {key: value(key, count) for key in keys}
        with Reader(members.first.routing) as store:
            store.until_published(wanted, PATIENCE_S)
        assert read(daemon, keys) == wanted
    assert daemon.terminate() == 0
    assert read(serve_on(), keys) == wanted


def test_callers_ids_block_no_routing_thread_while_a_node_is_dead(
    server: Server, sidecar: Daemon, prefix: str
) -> None:
    with Raw(sidecar.ipc) as raw:
        raw.write({prefix + "k": b"v"})
        server.misbehave(lost_factors=0.5)
        # The sidecar looks the names of each id up. Half of these look-ups would queue, each repeatedly.
        for wave in range(3):
            for number in range(200):
                raw.send("start", raw.start_request(f"{prefix}{wave}-{number}"))
            for _ in range(200):
                raw.receive("start", PATIENCE_S)
        assert 0 < server.status()["questions_waiting"] <= 96
        server.misbehave()
        until(lambda: server.status()["questions_waiting"] == 0)
    with aft.Client(sidecar.ipc, deadline=PATIENCE_S) as client:
        client.run(lambda txn: txn.put(prefix + "k", b"again"), id=prefix + "again")
    with Raw(sidecar.ipc) as raw:
        assert raw.start(prefix + "again").status == COMMITTED


def test_a_starting_sidecar_takes_updates_before_anna_answers(
    server: Server, cluster_of: Callable[..., Cluster], launch: Callable[..., Daemon]
) -> None:
    """The updates for its crashed predecessor may be what blocks Anna."""
    (node,) = cluster_of(1)
    node.daemon.kill()
    assert server.process
    server.process.send_signal(signal.SIGSTOP)
    launch(
        "--storage",
        "anna",
        "--anna-isolation=false",
        "--anna-routing",
        server.routing,
        "--ip",
        node.name,
    )

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((node.name, 7150)) == 0

    until(listens)


def test_idle_sidecars_hardly_use_anna_and_find_the_commit_of_a_stranger(
    server: Server, cluster_of: Callable[..., Cluster], serve: Callable[..., Daemon], prefix: str
) -> None:
    nodes, stranger = list(cluster_of(3)), serve()

    def is_resting() -> bool:
        before, began = server.count("gets", "puts"), time.monotonic()
        until(lambda: time.monotonic() > began + 5)
        return server.count("gets", "puts") - before <= 5 * 4 * (time.monotonic() - began)

    until(is_resting, PATIENCE_S)
    assert all(node.daemon.readiness()["ready"] for node in nodes)
    with Raw(stranger.ipc) as raw:
        raw.write({prefix + "k": b"v"})
    stranger.kill()
    # No request wakes the nodes. Their next regular scan is more than a minute away.
    until(lambda: all(node.daemon.status()["node"]["keys"] for node in nodes))
