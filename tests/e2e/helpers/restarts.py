"""Sidecars that are restarted in their place, and clients with default settings that keep them busy."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, TypeAlias

import aft
import aft.aio
from aft.cloudburst import AftIpcClient

from cluster import at, on_this_machine
from daemon import BINARY, Daemon, until
from ports import free_port
from redis_server import Redis

if TYPE_CHECKING:
    from typing_extensions import Self


PATIENCE_S = 180
WAYS = ("call", "grpc", "http")
KINDS = ("run", "once", "decorator", "run_dag", "put and get")
PAGE_KEYS = 200
#: The pauses of all workers together allow at most this many calls per second.
CALLS_PER_S = 120


class Site:
    """The place of a sidecar: its directory and its ports stay when the process changes."""

    def __init__(
        self, launch: Callable[..., Daemon], name: str, *options: str, program: str = BINARY
    ) -> None:
        ports = {way: f"127.0.0.1:{free_port()}" for way in ("grpc", "http")}
        self._options = (*options, "--grpc", ports["grpc"], "--http", ports["http"])
        self._launch, self.name = launch, name
        self.start(program)
        self._urls = {way: f"{way}://{port}" for way, port in ports.items()}

    def client(self, way: str = "call") -> aft.Client:
        return aft.Client(self._urls.get(way, self.daemon.ipc))

    def async_client(self, way: str) -> aft.aio.AsyncClient:
        return aft.aio.AsyncClient(self._urls.get(way, self.daemon.ipc))

    def start(self, program: str = BINARY) -> None:
        self.daemon = self._launch(*self._options, name=self.name, program=program).wait_until_ready()

    def restart(self, program: str = BINARY) -> None:
        assert self.daemon.terminate(PATIENCE_S) == 0
        self.start(program)


def sites_on(
    redis: Redis, launch: Callable[..., Daemon], programs: Sequence[str], *options: str
) -> list[Site]:
    """Start a node for each program. Without `options`, the nodes know each other from a list."""
    names = [name for name, _ in on_this_machine(len(programs))]
    shared = ("--storage", "redis", "--redis-url", redis.url, *(options or ("--peer", ",".join(names))))
    return [
        Site(launch, name, *shared, *at(name), program=program)
        for name, program in zip(names, programs, strict=True)
    ]


@dataclass
class Call:
    """One call of a client. Each run of its function writes another key, so a second effect shows."""

    keys: list[str] = field(default_factory=list)

    def new_key(self) -> str:
        self.keys.append(uuid.uuid4().hex)
        return self.keys[-1]


#: Makes one call.
Make: TypeAlias = Callable[[Call], Any]
Worker: TypeAlias = contextlib.AbstractContextManager[Make]


def mark(txn: aft.Transaction, call: Call) -> None:
    txn.get("missing")
    txn.put(call.new_key(), b"done")


async def mark_soon(txn: aft.aio.AsyncTransaction, call: Call) -> None:
    await txn.get("missing")
    await txn.put(call.new_key(), b"done")


def blocking_calls(client: aft.Client, other: aft.Client) -> dict[str, Make]:
    """The calls that outlast a restart. A DAG ends on the node of `other`."""
    decorated = aft.transactional(client=client)(mark)

    def dag(name: str, call: Call) -> None:
        with client.step(id=name, name="first") as first:
            mark(first, call)
        with other.step(first.token, name="last") as last:
            assert last.get(call.keys[-1]) == b"done"
            last.commit()

    def put_and_get(call: Call) -> None:
        client.put(call.new_key(), b"done")
        assert client.get(call.keys[0]) == b"done"

    return {
        "run": lambda call: client.run(lambda txn: mark(txn, call)),
        "once": lambda call: decorated.once(aft.new_id(), call),
        "decorator": decorated,
        "run_dag": lambda call: client.run_dag(lambda name: dag(name, call)),
        "put and get": put_and_get,
    }


def asyncio_calls(client: aft.aio.AsyncClient, other: aft.aio.AsyncClient) -> dict[str, Make]:
    """The twins of `blocking_calls`."""
    decorated = aft.aio.transactional(client=client)(mark_soon)

    async def run(call: Call) -> None:
        async def function(txn: aft.aio.AsyncTransaction) -> None:
            await mark_soon(txn, call)

        await client.run(function)

    async def run_dag(call: Call) -> None:
        async def dag(name: str) -> None:
            async with client.step(id=name, name="first") as first:
                await mark_soon(first, call)
            async with other.step(first.token, name="last") as last:
                assert await last.get(call.keys[-1]) == b"done"
                await last.commit()

        await client.run_dag(dag)

    async def put_and_get(call: Call) -> None:
        await client.put(call.new_key(), b"done")
        assert await client.get(call.keys[0]) == b"done"

    return {
        "run": run,
        "once": lambda call: decorated.once(aft.new_id(), call),
        "decorator": decorated,
        "run_dag": run_dag,
        "put and get": put_and_get,
    }


@contextlib.contextmanager
def blocking_worker(kind: str, way: str, site: Site, next_site: Site) -> Iterator[Make]:
    with site.client(way) as client, next_site.client(way) as other:
        yield blocking_calls(client, other)[kind]


@contextlib.contextmanager
def asyncio_worker(kind: str, way: str, site: Site, next_site: Site) -> Iterator[Make]:
    clients = site.async_client(way), next_site.async_client(way)
    make = asyncio_calls(*clients)[kind]
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        yield lambda call: loop.run_until_complete(make(call))
        for client in clients:
            loop.run_until_complete(client.aclose())


@contextlib.contextmanager
def cloudburst_worker(site: Site) -> Iterator[Make]:
    """Uses the replacement of Cloudburst's client, which leaves all retries to its caller."""

    def make(call: Call) -> None:
        tag, key = client.start(), call.new_key()
        client.put(key, b"done", tag.id)
        client.commit(tag)

    with contextlib.closing(AftIpcClient(ipc_dir=site.daemon.ipc)) as client:
        yield make


def workers_of(sites: Sequence[Site], ways: Sequence[str]) -> dict[str, Worker]:
    workers: dict[str, Worker] = {}
    for site, next_site in zip(sites, [*sites[1:], sites[0]], strict=True):
        workers[f"AftIpcClient on {site.name}"] = cloudburst_worker(site)
        for kind, way in itertools.product(KINDS, ways):
            name = f"{kind} over {way} on {site.name}"
            workers[name] = blocking_worker(kind, way, site, next_site)
            workers[f"asyncio {name}"] = asyncio_worker(kind, way, site, next_site)
    return workers


class Load:
    """A thread for each site, way and kind of call. The end of the block checks all calls."""

    def __init__(self, sites: Sequence[Site], ways: Sequence[str] = WAYS) -> None:
        workers = workers_of(sites, ways)
        self._sites = sites
        self._is_over = threading.Event()
        self._threads = [
            threading.Thread(target=self._work, args=named, daemon=True) for named in workers.items()
        ]
        self._errors: list[str] = []
        #: The calls that have returned, by worker.
        self.calls: dict[str, list[Call]] = {name: [] for name in workers}
        #: The longest call since the last `take_stall`, in seconds, and its worker.
        self._stall = (0.0, "")

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        try:
            self.wait_for_progress()
        except BaseException:
            self._is_over.set()
            raise
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        self._is_over.set()
        for thread in self._threads:
            thread.join(PATIENCE_S)
        if kind is None:
            assert not self._errors, "\n".join(self._errors)
            for site in self._sites:
                assert_took_effect_once(site, [call for one in self.calls.values() for call in one])

    def wait_for_progress(self) -> None:
        """Wait until each worker has made a whole call from now on, or has failed."""
        before = [len(calls) + 1 for calls in self.calls.values()]
        workers = list(zip(self._threads, self.calls.values(), before, strict=True))
        until(
            lambda: all(len(calls) > count or not one.is_alive() for one, calls, count in workers),
            PATIENCE_S,
        )

    def take_stall(self) -> str:
        """Describe the longest call since the last time."""
        (seconds, name), self._stall = self._stall, (0.0, "")
        return f"longest call {seconds:.1f} s ({name})"

    def _work(self, name: str, worker: Worker) -> None:
        with worker as make:
            self._repeat(name, make)

    def _repeat(self, name: str, make: Make) -> None:
        while not self._is_over.wait(len(self._threads) / CALLS_PER_S):
            call, began = Call(), time.monotonic()
            try:
                make(call)
            except Exception as error:
                if not is_overload(error):
                    self._errors.append(f"{name}: {error!r}")
                    return
                sys.stdout.write(f"overload: {name}: {error!r}\n")
            else:
                self.calls[name].append(call)
            self._stall = max(self._stall, (time.monotonic() - began, name))


def is_overload(error: Exception) -> bool:
    """Whether a single request took over 4 s, as on a very busy machine. A restart does not do that."""
    if not isinstance(error, aft.AftError):
        return False
    signs = ("did not answer within", "DEADLINE_EXCEEDED", "timed out", "in time", "was not answered")
    return any(sign in error.message for sign in signs)


def assert_took_effect_once(site: Site, calls: Sequence[Call]) -> None:
    """Check that a node has exactly one of the keys of each call."""
    keys = [key for call in calls for key in call.keys]

    def read(txn: aft.Transaction, first: int) -> dict[str, bytes | None]:
        return txn.get_many(keys[first : first + PAGE_KEYS])

    def effects() -> set[int]:
        found: dict[str, bytes | None] = {}
        for first in range(0, len(keys), PAGE_KEYS):
            found |= aft.transactional(client=client)(read)(first)
        return {sum(found[key] is not None for key in call.keys) for call in calls}

    with site.client() as client:
        # The last commits of other nodes may be on their way.
        until(lambda: 0 not in effects(), PATIENCE_S)
        assert effects() == {1}
