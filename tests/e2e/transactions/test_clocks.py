"""The daemon with clocks that are wrong, or that are set while the daemon runs.

libfaketime shows a process another time. A test changes the time by writing a file. The change affects
the wall clock only, or all clocks.
"""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import aft
import pytest

from anna import Server, storage
from children import SHARED, Stores, options_of
from cluster import at, on_this_machine
from daemon import BINARY, Daemon, until
from ministack import CREDENTIALS, S3, DynamoDb
from ports import free_offset
from postgres_server import Postgres
from redis_server import Redis
from wire import COMMITTED, Raw

YEAR = 365 * 24 * 3600
OFFSETS = [-50 * YEAR, -30 * 24 * 3600, -600, -3, 3, 90, 600, 8 * 24 * 3600, 50 * YEAR]
ACCEPT = "--accept-clock-ahead"


class Wall:
    """A wall clock that a test can set. `all_clocks` sets the other clocks with it."""

    def __init__(self, file: Path, *, all_clocks: bool = False) -> None:
        libraries = list(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
        assert libraries, (
            "libfaketime is not installed: scripts/test --all does so, or: apt-get install libfaketime"
        )
        self.file = file
        self.environment = {
            "LD_PRELOAD": str(libraries[0]),
            "FAKETIME_TIMESTAMP_FILE": str(file),
            "FAKETIME_NO_CACHE": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "0" if all_clocks else "1",
        }
        self.set(0)

    def set(self, ahead_s: int) -> None:
        """Set the clock ahead by this number of seconds."""
        beside = self.file.with_suffix(".new")
        beside.write_text(f"{ahead_s:+d}s\n")
        beside.rename(self.file)


@pytest.fixture
def wall(place: Path) -> Wall:
    return Wall(place / "wall")


@pytest.fixture
def launch_by(launch: Callable[..., Daemon], wall: Wall) -> Callable[..., Daemon]:
    """Start daemons that use this clock, without waiting for them."""
    return lambda *options, **how: launch(*options, environment=wall.environment, **how)


@pytest.fixture
def start_by(launch_by: Callable[..., Daemon]) -> Callable[..., Daemon]:
    """Start daemons that use this clock."""
    return lambda *options, **how: launch_by(*options, **how).wait_until_ready()


@pytest.fixture
def redis(place: Path) -> Iterator[Redis]:
    server = Redis(place).start()
    yield server
    server.kill()


def clock_check(daemon: Daemon) -> str:
    """The readiness check's text about the clock."""
    return str(daemon.readiness()["checks"]["clock"])


def try_to_write(raw: Raw, key: str, value: bytes) -> str:
    """Commit a value. Return the reason if the commit fails, or an empty text."""
    tid = raw.start().id
    raw.put({key: value}, tid)
    ended = raw.commit(tid)
    return "" if ended.status == COMMITTED else ended.detail


def overwrite(raw: Raw, number: int) -> int:
    """Check the last value, overwrite it, and check the new one."""
    assert raw.get("k") == {"k": b"%d" % number}
    raw.write({"k": b"%d" % (number + 1), f"other/{number}": b"v"})
    assert raw.get("k") == {"k": b"%d" % (number + 1)}
    return number + 1


@pytest.mark.parametrize("behind_s", [-10, -100])
def test_an_id_that_was_forgotten_is_not_tried_again_by_a_clock_that_is_behind(
    start_by: Callable[..., Daemon], wall: Wall, behind_s: int
) -> None:
    short = ("--txn-lifetime", "0.4", "--retry-window", "4", "--clock-bound", "1", "--sweep-each", "1")
    daemon = start_by(*short)
    with aft.Client(daemon.ipc) as client:
        old = client.run(lambda txn: txn.put("k", b"1")).id
        assert client.run(lambda txn: txn.put("k", b"2"), id=old).replayed
        client.put("k", b"3")
    until(lambda: 'what="outcome_swept"} 0' not in daemon.admin("/metrics"))
    daemon.kill()
    wall.set(behind_s)
    daemon = start_by(*short)
    with aft.Client(daemon.ipc) as client:
        with pytest.raises(aft.InvalidRequest, match="may be forgotten"):
            client.run(lambda txn: txn.put("k", b"4"), id=old)
        assert client.get("k") == b"3"
        client.run(lambda txn: txn.put("k", b"5"))
        assert client.get("k") == b"5"


def wake(raw: Raw) -> None:
    """Send a request after all clocks have jumped, as after a pause of the whole machine.

    To the sidecar, the first get may seem to have waited since before the jump. It is then too late.
    """
    request = raw.request("get", None)
    request.tuples.add(key="k")
    raw.send("get", request.SerializeToString())
    if raw.has_answer("get", 1):
        raw.receive("get")


@pytest.mark.parametrize("ahead_s", OFFSETS)
def test_a_store_of_its_own_loses_nothing_whatever_the_clock_does(
    start_by: Callable[..., Daemon], wall: Wall, ahead_s: int
) -> None:
    number = 0
    daemon = start_by()
    with Raw(daemon.ipc) as raw:
        raw.write({"k": b"0"})
        for steps in (0, ahead_s, 0, -ahead_s, 0):
            wall.set(steps)
            number = overwrite(raw, number)
    for steps in (ahead_s, 0, -ahead_s, 0):
        daemon.kill()
        wall.set(steps)
        daemon = start_by(ACCEPT)
        with Raw(daemon.ipc) as raw:
            number = overwrite(raw, number)
            wall.set(0)
            number = overwrite(raw, number)


@pytest.mark.parametrize("ahead_s", [-600, 600, 50 * YEAR])
def test_all_clocks_may_be_set_together(start: Callable[..., Daemon], place: Path, ahead_s: int) -> None:
    """Timers use the monotonic clock. On a real machine, that clock never goes back. Here it may, while
    no daemon runs.
    """
    wall = Wall(place / "all", all_clocks=True)
    daemon = Daemon(place, (ACCEPT,), wall.environment).wait_until_ready()
    try:
        with Raw(daemon.ipc) as raw:
            raw.write({"k": b"0"})
            wall.set(max(ahead_s, 0))
            wake(raw)
            number = overwrite(raw, 0)
        daemon.kill()
        wall.set(ahead_s)
        daemon = Daemon(place, (ACCEPT,), wall.environment).wait_until_ready()
        with Raw(daemon.ipc) as raw:
            overwrite(raw, number)
    finally:
        daemon.kill()


@pytest.mark.parametrize("behind_s", [2 * 24 * 3600, 30 * 24 * 3600, 50 * YEAR])
def test_a_start_far_behind_the_newest_commit_is_refused_once(
    start_by: Callable[..., Daemon], launch_by: Callable[..., Daemon], wall: Wall, behind_s: int
) -> None:
    wall.set(behind_s)
    daemon = start_by()
    with Raw(daemon.ipc) as raw:
        raw.write({"k": b"0"})
    daemon.kill()
    wall.set(0)
    refused = launch_by()
    assert refused.process.wait(20) not in (0, None)
    assert ACCEPT in refused.logged()
    assert "ahead of this machine's clock" in refused.logged()
    with Raw(start_by("--clock-ahead-max", str(behind_s + 60)).ipc) as raw:
        overwrite(raw, 0)


def test_a_day_is_accepted(start_by: Callable[..., Daemon], wall: Wall) -> None:
    wall.set(24 * 3600 - 60)
    daemon = start_by()
    with Raw(daemon.ipc) as raw:
        raw.write({"k": b"0"})
    daemon.kill()
    wall.set(0)
    with Raw(start_by().ipc) as raw:
        overwrite(raw, 0)


@pytest.mark.parametrize("ahead_s", [-50 * YEAR, -600, -90, 90, 600, 50 * YEAR])
def test_the_clock_of_redis_decides(
    redis: Redis, start_by: Callable[..., Daemon], wall: Wall, ahead_s: int
) -> None:
    options = ("--storage", "redis", "--redis-url", redis.url)
    wall.set(ahead_s)
    daemon = start_by(*options)
    with Raw(daemon.ipc) as raw:
        # The first commit after the start is refused already.
        why = try_to_write(raw, "k", b"never")
        assert "clock" in why
        assert ("behind" if ahead_s < 0 else "ahead") in why
        assert "commits are refused" in clock_check(daemon)
        wall.set(0)
        raw.write({"k": b"0"})
        assert clock_check(daemon) == "ok"
        wall.set(ahead_s)
        assert try_to_write(raw, "k", b"never")
        assert raw.get("k") == {"k": b"0"}
        wall.set(3 if ahead_s > 0 else -3)
        overwrite(raw, 0)


@pytest.mark.parametrize("kind", [DynamoDb, S3])
def test_the_clocks_of_amazon_decide(
    kind: type[DynamoDb | S3],
    start_by: Callable[..., Daemon],
    wall: Wall,
    place: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name, value in CREDENTIALS.items():
        monkeypatch.setenv(name, value)
    server = kind(place / "server")
    try:
        with Raw(start_by(*server.options).ipc) as raw:
            raw.write({"k": b"0"})
            for ahead_s in (-600, 600, 10 * YEAR):
                wall.set(ahead_s)
                assert "clock" in try_to_write(raw, "k", b"never")
                assert raw.get("k") == {"k": b"0"}
            wall.set(0)
            overwrite(raw, 0)
    finally:
        server.kill()


def test_a_store_whose_clock_is_far_off_is_named_until_it_is_set(
    launch: Callable[..., Daemon], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The three nodes agree with each other."""
    with contextlib.closing(Postgres()) as postgres:
        wall = Wall(postgres.place / "wall")
        with monkeypatch.context() as patch:
            for name, value in wall.environment.items():
                patch.setenv(name, value)
            postgres.start()
        names = [name for name, _ in on_this_machine(3)]
        shared = (*options_of(postgres.url), "--peer", ",".join(names))
        nodes = [launch(*shared, *at(name), name=f"node-{n}") for n, name in enumerate(names)]
        first, *_ = (node.wait_until_ready() for node in nodes)
        with Raw(first.ipc) as raw:
            raw.write({"k": b"0"})
            for number, ahead_s in enumerate([600, 5 * 3600, -5 * 3600]):
                wall.set(ahead_s)
                until(lambda: "that of the store" in clock_check(first))
                assert "that of the store" in try_to_write(raw, "k", b"never")
                assert raw.get("k") == {"k": b"%d" % number}
                first.wait_for_log("commits are refused until the wrong clock is set")
                wall.set(0)
                until(lambda: clock_check(first) == "ok")
                overwrite(raw, number)


class Pair:
    """Two nodes on Anna, which has no clock of its own. The test can set the second node's clock."""

    def __init__(self, launch: Callable[..., Daemon], server: Server, wall: Wall, *options: str) -> None:
        (first, _), (second, _) = on_this_machine(2)
        shared = (
            "--storage",
            "anna",
            "--anna-isolation=false",
            "--anna-routing",
            server.routing,
            "--peer",
            f"{first},{second}",
        )
        self.right = launch(*shared, *at(first), *options, name="right")
        self.set = launch(*shared, *at(second), *options, name="set", environment=wall.environment)
        self.all = (self.right, self.set)
        for daemon in self.all:
            daemon.wait_until_ready()


@pytest.mark.parametrize("ahead_s", [-50 * YEAR, -3600, -90, 90, 3600, 50 * YEAR])
def test_of_two_nodes_the_one_ahead_yields_and_both_read(
    launch: Callable[..., Daemon], server: Server, wall: Wall, ahead_s: int
) -> None:
    pair = Pair(launch, server, wall)
    ahead, behind = (pair.set, pair.right) if ahead_s > 0 else (pair.right, pair.set)
    with Raw(ahead.ipc) as refused, Raw(behind.ipc) as free:
        free.write({"k": b"0"})
        until(lambda: refused.get("k") == {"k": b"0"})
        refused.write({"mine": b"0"})
        wall.set(ahead_s)
        until(lambda: try_to_write(refused, "probe", b"v"))
        until(lambda: "commits are refused" in clock_check(ahead))
        assert clock_check(behind) == "ok"
        free.write({"k": b"1"})
        until(lambda: refused.get("k") == {"k": b"1"})
        wall.set(0)
        until(lambda: not try_to_write(refused, "mine", b"1"))
        # The refused commits left nothing behind. Both nodes read the new values.
        until(lambda: not try_to_write(refused, "k", b"2"))
        until(lambda: free.get("k") == {"k": b"2"})


@pytest.mark.parametrize("kind", SHARED)
def test_a_child_overwrites_a_version_that_is_ahead_of_all_clocks(
    start_by: Callable[..., Daemon], wall: Wall, stores: Stores, kind: str
) -> None:
    """An import keeps timestamps, so it can bring versions that the store's clock has not reached."""
    wall.set(50)
    source, url = start_by(), stores.url(kind)
    with aft.Client(source.ipc) as client:
        client.put_many(dict.fromkeys("abc", b"ahead"))
    export = subprocess.run(
        [BINARY, "export", "--data-dir", source.data], capture_output=True, check=True
    )
    subprocess.run([BINARY, "import", *options_of(url)], input=export.stdout, check=True)
    # A child follows the timestamps that it has seen, so each write gets a new one.
    for write in (
        lambda txn: txn.put("a", b"new"),
        lambda txn: txn.delete("b"),
        lambda txn: txn.put_many({"c": b"new", "d": txn.get("d") or b"new"}),
    ):
        with aft.start(url, program=BINARY) as client:
            client.run(write, isolation="update-atomic")
    with aft.start(url, program=BINARY) as client:
        assert dict(client.items()) == dict.fromkeys("acd", b"new")


def test_a_commit_an_hour_ahead_splits_no_cluster(
    launch: Callable[..., Daemon], server: Server, wall: Wall, place: Path
) -> None:
    """A lone node cannot compare its clock with others. Nodes that start later can read its commits."""
    wall.set(3600)
    alone = launch(
        *storage(server, "--port-offset", free_offset()), environment=wall.environment, name="alone"
    )
    with Raw(alone.wait_until_ready().ipc) as raw:
        raw.write({"far": b"0"})
    alone.kill()
    wall.set(0)
    pair = Pair(launch, server, wall)
    for life in range(2):
        for daemon in pair.all:
            with Raw(daemon.ipc) as raw:
                assert raw.get("far") == {"far": b"0"}
                assert "too far in the future" in try_to_write(raw, "far", b"never")
                raw.write({f"near/{life}": b"v"})
                assert raw.get("far") == {"far": b"0"}
        if life == 0:
            for daemon in pair.all:
                daemon.kill()
            pair = Pair(launch, server, wall)


def test_a_peer_ahead_that_writes_much_holds_nobody_up(
    launch: Callable[..., Daemon], server: Server, wall: Wall
) -> None:
    """Each such commit was quarantined once, and each one cost a search through all of them."""
    pair = Pair(launch, server, wall, "--clock-bound", "1000")
    wall.set(90)
    with aft.Client(pair.set.ipc) as client:
        for number in range(2_000):
            with client.transaction() as txn:
                txn.put(f"k{number % 20}", b"%d" % number)
    with Raw(pair.right.ipc) as raw:
        until(lambda: raw.get("k19") == {"k19": b"1999"})
        assert all(raw.get(f"k{n}") == {f"k{n}": b"%d" % (1980 + n)} for n in range(20))
        raw.write({"k0": b"mine"})
        until(lambda: pair.right.status()["node"]["transactions"] == 0)


def test_an_id_is_not_too_old_because_the_clock_was_set(
    start_by: Callable[..., Daemon], wall: Wall
) -> None:
    with Raw(start_by().ipc) as raw:
        tid = raw.start().id
        raw.put({"k": b"v"}, tid)
        wall.set(YEAR)
        assert raw.commit(tid).status == COMMITTED
        assert raw.commit(tid).status == COMMITTED
