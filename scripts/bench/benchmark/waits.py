"""The rows for watches and locks. The embedded store and etcd both sync each commit."""

from __future__ import annotations

import asyncio
import itertools
import statistics
import time
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path

from aft.aio import AsyncClient

from benchmark import servers
from benchmark.figure import Figure
from benchmark.rig import Rig
from benchmark.timing import FORK, WAIT_MAX_S, Work, medians_us

KEY = "watched"
VALUE = b"x" * 100
HOLD_S = 0.15
"""A lock is held for this long, so that the next holder waits by then. etcd needs up to 0.1 s."""


def _beside(rig: Rig, serve: Callable[[Connection], None]) -> Connection:
    """Run a function in a process that ends with the row. Returns the way to talk to it."""
    near, far = FORK.Pipe()
    process = FORK.Process(target=serve, args=(far,), daemon=True)
    process.start()
    far.close()
    rig.callback(process.join)
    rig.callback(process.kill)
    return near


def _received(line: Connection) -> bytes:
    if not line.poll(WAIT_MAX_S):
        raise RuntimeError("another process of the row does not answer")
    return line.recv_bytes()


def _tell_each(states: Iterable[object], line: Connection) -> None:
    for _ in states:
        line.send_bytes(b"")


def _until_woken(put: Work, watcher: Connection) -> Work:
    """Give work that commits, and waits until the watcher has the new state."""
    _received(watcher)
    return lambda: (put(), watcher.recv_bytes())


def watch(rig: Rig) -> list[Figure]:
    """A commit wakes a watcher in another process."""
    from benchmark.etcd import Etcd

    client = rig.sidecar(f"--data-dir={rig.place}/data")
    address = rig.enter_context(servers.etcd(rig.place))
    # A process that has used gRPC cannot fork.
    own_watcher = _beside(rig, lambda line: _tell_each(client.watch([KEY]), line))
    peer_watcher = _beside(rig, lambda line: _tell_each(Etcd(address).watch(KEY), line))
    own, peer, alone = medians_us(
        rig.effort,
        _until_woken(partial(client.put, KEY, VALUE), own_watcher),
        _until_woken(partial(Etcd(address).put, KEY, VALUE), peer_watcher),
        partial(client.put, "unwatched", VALUE),
    )
    return [
        Figure("a commit and the wake-up of its watcher", "us", own, "etcd", peer),
        Figure("the same beside a commit alone", "us", own, "no watcher", alone, at_most=2),
    ]


def _hold_on_demand(lock: Callable[[], AbstractContextManager[object]], line: Connection) -> None:
    """For each request, hold the lock. Report when it came, and when its release began."""
    while True:
        line.recv_bytes()
        with lock():
            line.send(time.monotonic())
            time.sleep(HOLD_S)
            released = time.monotonic()
        line.send(released)


def _hand_overs_s(holders: list[Connection], count: int) -> list[float]:
    """Let two processes pass a lock on. Each asks for it while the other one holds it."""
    holders[0].send_bytes(b"")
    holders[0].recv()
    times = []
    for holder, waiter in itertools.islice(itertools.pairwise(itertools.cycle(holders)), count):
        waiter.send_bytes(b"")
        released = holder.recv()
        times.append(waiter.recv() - released)
    holders[count % 2].recv()
    return times


def lock(rig: Rig) -> list[Figure]:
    """A lock passes from one process to another one that waits."""
    from benchmark.etcd import Etcd

    client = rig.sidecar(f"--data-dir={rig.place}/data")
    address = rig.enter_context(servers.etcd(rig.place))
    holders: list[Callable[[Connection], None]] = [
        lambda line: _hold_on_demand(partial(client.lock, KEY), line),
        lambda line: _hold_on_demand(partial(Etcd(address).lock, KEY), line),
    ]
    pairs = [[_beside(rig, hold), _beside(rig, hold)] for hold in holders]
    times: list[list[float]] = [[] for _ in pairs]
    for _ in range(rig.effort.rounds):
        for pair, of_pair in zip(pairs, times, strict=True):
            # The first one warms up.
            of_pair += _hand_overs_s(pair, 2 + round(3 * rig.effort.turn_s / HOLD_S))[1:]
    own, peer = (1e6 * statistics.median(of_pair) for of_pair in times)
    return [Figure("hand-over of a lock", "us", own, "etcd", peer)]


async def _watch_idly(directory: Path, count: int, line: Connection) -> None:
    async with AsyncClient(directory, deadline=60) as client:
        watches = [client.watch([f"idle/{number}"]) for number in range(count)]
        waits = []
        for one in watches:
            await anext(one)
            waits.append(asyncio.ensure_future(anext(one)))
        # The sidecar answers this after it has taken the waits.
        await asyncio.sleep(0.1)
        await client.get(KEY)
        line.send_bytes(b"")
        await asyncio.gather(*waits)


def idle_watches(rig: Rig) -> list[Figure]:
    """Commits on a sidecar with many watches of other keys."""
    watched, unwatched = rig.sidecar("--storage=memory"), rig.sidecar("--storage=memory")
    count, directory = rig.effort.watches, rig.place / "ipc0"
    watchers = _beside(rig, lambda line: asyncio.run(_watch_idly(directory, count, line)))
    _received(watchers)
    own, peer = medians_us(
        rig.effort, partial(watched.put, KEY, VALUE), partial(unwatched.put, KEY, VALUE)
    )
    if watchers.poll():
        raise RuntimeError("the watches have ended")
    return [Figure(f"a commit beside {count:,} idle watches", "us", own, "no watch", peer, at_most=1.05)]
