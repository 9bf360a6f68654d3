"""Two Anna servers keep each key. One of them dies: no answer becomes false, and the sidecars go on."""

from __future__ import annotations

import signal
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest
from aft._wire import anna_pb2

from anna import IP, THREADS, ReaderAt, Server, ours
from daemon import Daemon, until
from door import Door
from ports import free_anna_offset, free_offset
from wire import COMMITTED, RUNNING, Failed, Raw
from workload import Workload

pytestmark = ours

# Time for a commit on a busy machine without any timeout, in seconds. Timeouts take 0.5 s or more.
QUICK_S = 0.4
# Interval at which the test's servers send their writes to each other. Anna itself does so every 10 s.
GOSSIP_S = "0.2"
NEVER_S = "3600"


class Replicas:
    """Servers that keep every key in memory."""

    def __init__(self, gossip: str = GOSSIP_S, more: tuple[str, ...] = (), count: int = 2) -> None:
        offsets = [free_anna_offset() for _ in range(count)]
        members = ",".join(f"{IP}+{offset}" for offset in offsets)
        more = ("--members", members, "--replication", str(count), "--gossip", gossip, *more)
        self.servers = [Server(offset=offset, more=more) for offset in offsets]
        self.one, self.two = self.servers[:2]

    @property
    def routing(self) -> str:
        return ",".join(server.routing for server in self.servers)

    def until_told(self) -> None:
        """Wait until each server has sent the other one all earlier writes.

        Each storage thread sends its writes in order, so a last write to each thread is enough.
        """
        for by, to in [(self.one, self.two), (self.two, self.one)]:
            with ReaderAt(by) as writer, ReaderAt(to) as reader:
                threads: set[str] = set()
                while len(threads) < THREADS:
                    key = f"~~told-{uuid.uuid4().hex}"
                    threads.add(writer.thread_of(key))
                    writer.put_lww(key, 1, b"v")
                    until(lambda key=key, reader=reader: reader.lww(key))  # type: ignore[misc]

    def kill(self) -> None:
        for server in self.servers:
            server.kill()


@contextmanager
def replicas_with(gossip: str = GOSSIP_S) -> Iterator[Replicas]:
    replicas = Replicas(gossip)
    try:
        yield replicas
    finally:
        replicas.kill()


@pytest.fixture
def replicas() -> Iterator[Replicas]:
    with replicas_with() as both:
        yield both


class Pair:
    """Two sidecars on these servers. The test can restart each of them."""

    def __init__(self, replicas: Replicas, start: Callable[..., Daemon], durability: str) -> None:
        self.replicas, self.start_one, self.durability = replicas, start, durability
        self.offsets = {"one": free_offset(), "two": free_offset()}
        self.sidecars = {name: self.start(name) for name in self.offsets}

    def start(self, name: str) -> Daemon:
        where = (
            "--storage",
            "anna",
            "--anna-isolation=false",
            "--anna-routing",
            self.replicas.routing,
            "--ip",
            IP,
        )
        how = ("--anna-durability", self.durability, "--anna-lands-within", "1")
        # The cache holds almost nothing, so that reads ask the store.
        who = ("--port-offset", self.offsets[name], "--cache-bytes-max", "20")
        # These durabilities let a server that returns empty answer alone.
        return self.start_one(*where, *how, *who, "--anna-accept-data-loss", name=name)

    def restart(self, name: str) -> float:
        """Kill a sidecar with `kill -9`. Return the seconds until its next incarnation is ready."""
        self.sidecars[name].kill()
        begun = time.monotonic()
        self.sidecars[name] = self.start(name)
        return time.monotonic() - begun

    def until_given_up(self, threads: int) -> None:
        """Wait until all sidecars skip this number of storage threads: those of one server, or none."""
        for daemon in self.sidecars.values():
            until(lambda daemon=daemon: daemon.counter("aft_store_replicas_given_up") == threads)  # type: ignore[misc]

    def until_quiet(self) -> None:
        """Wait until all earlier operations have ended."""
        for daemon in self.sidecars.values():
            until(lambda daemon=daemon: daemon.counter("aft_store_operations_open") == 0)  # type: ignore[misc]

    def timeouts(self) -> float:
        """Number of timeouts in all sidecars."""
        return sum(daemon.counter("aft_store_timeouts_total") for daemon in self.sidecars.values())


def unready_of(sidecar: Daemon) -> str:
    """Why callers should prefer other sidecars. Empty until the sidecar serves."""
    try:
        with Door(sidecar.ipc) as door:
            return str(door.ask(wants_limits=True).limits.unready)
    except OSError:
        return ""


def touch_all_threads(pair: Pair, prefix: str) -> None:
    """Read unknown keys until the sidecars have asked each storage thread."""
    for name, daemon in pair.sidecars.items():
        with Raw(daemon.ipc) as raw:
            raw.get([f"{prefix}{name}-{number}" for number in range(30)])


def write_each(raw: Raw, prefix: str, count: int) -> dict[str, bytes | None]:
    """Commit `count` transactions one after the other. Nearly all of them must be quick."""
    written: dict[str, bytes | None] = {}
    slow = []
    for number in range(count):
        key = f"{prefix}{number}"
        begun = time.monotonic()
        raw.write({key: b"%d" % number})
        slow += [seconds for seconds in [time.monotonic() - begun] if seconds > QUICK_S]
        written[key] = b"%d" % number
    # The machine may pause once. If commits waited for a dead replica, every second one would be slow.
    assert len(slow) <= count // 10, slow
    return written


def are_read(raw: Raw, written: dict[str, bytes | None]) -> bool:
    """Whether all values are read. An empty replica that answers alone makes a read fail for now."""
    try:
        return raw.get(list(written)) == written
    except Failed as why:
        if why.error != anna_pb2.RETRY:
            raise
        return False


def read_everywhere(pair: Pair, written: dict[str, bytes | None]) -> None:
    for daemon in pair.sidecars.values():
        with Raw(daemon.ipc) as raw:
            until(lambda raw=raw: are_read(raw, written))  # type: ignore[misc]


@pytest.mark.parametrize("durability", ["any", "living"])
@pytest.mark.timed
def test_one_dies_and_comes_back_empty(
    replicas: Replicas, start: Callable[..., Daemon], prefix: str, durability: str
) -> None:
    pair = Pair(replicas, start, durability)
    with Raw(pair.sidecars["one"].ipc) as raw:
        written = write_each(raw, prefix + "before-", 30)
        replicas.until_told()
        replicas.one.kill()
        # The first commits are slow, because they find out that the server is dead. None is aborted.
        begun = time.monotonic()
        raw.write({prefix + "first": b"v"})
        assert time.monotonic() - begun < 6
        written[prefix + "first"] = b"v"
        touch_all_threads(pair, prefix)
        pair.until_given_up(THREADS)
        # Earlier operations may wait for longer.
        pair.until_quiet()
        counted = pair.timeouts()
        written |= write_each(raw, prefix + "without-", 50)
        read_everywhere(pair, written)
        assert pair.timeouts() - counted <= 2, "operations wait for the dead server"
    for name in pair.offsets:
        assert pair.restart(name) < 8
        read_everywhere(pair, written)

    replicas.one.start()
    touch_all_threads(pair, prefix)
    pair.until_given_up(0)
    with Raw(pair.sidecars["one"].ipc) as raw:
        written |= write_each(raw, prefix + "after-", 30)
    replicas.until_told()
    # Now the restarted server must have all values.
    replicas.two.kill()
    for name in pair.offsets:
        assert pair.restart(name) < 8
    read_everywhere(pair, written)


def test_a_sidecar_is_not_ready_while_anna_serves_no_new_names(
    replicas: Replicas, start: Callable[..., Daemon]
) -> None:
    """Anna's routing asks a single storage node about each new name."""
    pair = Pair(replicas, start, "any")
    replicas.two.misbehave(lost_factors=0.5)
    replicas.one.kill()
    for daemon in pair.sidecars.values():
        until(lambda daemon=daemon: "new names" in daemon.readiness()["checks"]["store"], 60)  # type: ignore[misc]
    replicas.one.start()
    replicas.two.misbehave()
    for daemon in pair.sidecars.values():
        until(lambda daemon=daemon: daemon.readiness()["ready"], 60)  # type: ignore[misc]


def test_history_through_deaths(replicas: Replicas, start: Callable[..., Daemon], prefix: str) -> None:
    """No confirmed write is lost. While both servers answer, both have each write."""
    pair = Pair(replicas, start, "living")
    work = Workload([daemon.ipc for daemon in pair.sidecars.values()], prefix)
    work.write_first_versions()
    with work.running():
        work.progress(40)
        replicas.one.kill()
        work.progress(40)
        touch_all_threads(pair, prefix)
        pair.until_given_up(THREADS)
        work.progress(40)
        replicas.one.start()
        pair.until_given_up(0)
        work.progress(40)
        replicas.until_told()
        replicas.two.kill()
        work.progress(40)
        replicas.two.start()
        touch_all_threads(pair, prefix)
        pair.until_given_up(0)
        work.progress(20)
    work.check()
    assert not work.aborted, work.details
    with Raw(pair.sidecars["one"].ipc) as one, Raw(pair.sidecars["two"].ipc) as two:
        until(lambda: work.newest(one) == work.newest(two))
        newest = work.newest(one)
    assert all(newest.values())
    for name in pair.offsets:
        pair.restart(name)
        with Raw(pair.sidecars[name].ipc) as raw:
            assert work.newest(raw) == newest


def test_with_any_what_was_not_told_dies_with_its_server(
    start: Callable[..., Daemon], prefix: str
) -> None:
    """Only the durability `any` may lose writes with a server, as the documents say."""
    for durability, is_lost in [("any", True), ("living", False)]:
        with replicas_with(NEVER_S) as replicas:
            pair = Pair(replicas, start, durability)
            with Raw(pair.sidecars["one"].ipc) as raw:
                keys = [f"{prefix}{durability}-{number}" for number in range(20)]
                for key in keys:
                    # Under a caller's id, each commit is an object of its own.
                    raw.write({key: b"v"}, key)
            replicas.one.kill()
            pair.restart("two")
            with Raw(pair.sidecars["two"].ipc) as raw:
                # For about half of the keys, only the dead server had the value.
                there = [key for key in keys if not raw.get_response([key]).tuples[0].error]
            assert (len(there) < len(keys)) == is_lost, there
            for daemon in pair.sidecars.values():
                daemon.kill()


def test_all_waits_for_the_dead_one_until_routing_names_it_no_more(
    replicas: Replicas, start: Callable[..., Daemon], launch: Callable[..., Daemon], prefix: str
) -> None:
    pair = Pair(replicas, start, "all")
    with Raw(pair.sidecars["one"].ipc) as raw:
        raw.write({prefix + "before": b"v"})
        replicas.one.kill()
        tid = raw.start().id
        raw.put({prefix + "after": b"v"}, tid)
        ended = raw.commit(tid)
        assert ended.status == RUNNING
        assert ended.detail
    # The sidecar serves reads, but it is not ready until it can commit.
    pair.start_one = launch
    pair.restart("two")
    until(lambda: "commit log" in unready_of(pair.sidecars["two"]), 60)
    with Raw(pair.sidecars["two"].ipc) as raw:
        until(lambda: raw.get(prefix + "before") == {prefix + "before": b"v"})
        other = raw.start().id
        raw.put({prefix + "other": b"v"}, other)
        assert raw.commit(other).status == RUNNING
        replicas.two.post("/depart", member=f"{IP}+{replicas.one.offset}")
        assert until(lambda: raw.commit(other).status) == COMMITTED
    pair.sidecars["two"].wait_until_ready()
    with Raw(pair.sidecars["one"].ipc) as raw:
        assert until(lambda: raw.commit(tid).status) == COMMITTED
    read_everywhere(pair, {prefix + name: b"v" for name in ["before", "after", "other"]})


def test_one_stands_still_and_goes_on(
    replicas: Replicas, start: Callable[..., Daemon], prefix: str
) -> None:
    pair = Pair(replicas, start, "any")
    with Raw(pair.sidecars["one"].ipc) as raw:
        written = write_each(raw, prefix + "before-", 10)
        replicas.until_told()
        assert replicas.one.process
        replicas.one.process.send_signal(signal.SIGSTOP)
        touch_all_threads(pair, prefix)
        pair.until_given_up(THREADS)
        written |= write_each(raw, prefix + "without-", 30)
        replicas.one.process.send_signal(signal.SIGCONT)
        touch_all_threads(pair, prefix)
        pair.until_given_up(0)
        written |= write_each(raw, prefix + "after-", 10)
    read_everywhere(pair, written)
    replicas.until_told()
    with ReaderAt(replicas.one) as store:
        store.until_published({key: value for key, value in written.items() if value})
