"""What sidecars do alike on PostgreSQL and on Redis: they share a server, and outlast its death."""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeAlias

import pytest

from daemon import Daemon, until
from ports import free_offset
from postgres_server import Postgres
from redis_server import Redis
from wire import ABORTED, Raw

Server: TypeAlias = Postgres | Redis


@pytest.fixture(params=["postgres", "redis"])
def server(request: pytest.FixtureRequest, place: Path) -> Iterator[Server]:
    """A server that loses no acknowledged write when it is killed."""
    if request.param == "postgres":
        with contextlib.closing(Postgres()) as postgres:
            yield postgres.start()
    else:
        redis = Redis(place, "--appendonly", "yes", "--appendfsync", "always")
        yield redis.start()
        redis.kill()


def on(server: Server, *more: str) -> tuple[str, ...]:
    if isinstance(server, Redis):
        return ("--storage", "redis", "--redis-url", server.url, *more)
    return ("--storage", "postgres", "--postgres-url", server.url, "--create", *more)


def test_what_was_committed_survives_both(server: Server, start: Callable[..., Daemon]) -> None:
    daemon = start(*on(server))
    with Raw(daemon.ipc) as raw:
        for number in range(50):
            raw.write({f"k{number}": b"%d" % number, "last": b"%d" % number})
        # Later incarnations report the outcome of an id that the client chose.
        tid = raw.start("of-two-lives").id
        raw.put({"open": b"v"}, tid)
    daemon.kill()
    server.kill()
    server.start()
    with Raw(start(*on(server)).ipc) as raw:
        keys = [f"k{number}" for number in range(50)]
        assert raw.get(keys) == {f"k{n}": b"%d" % n for n in range(50)}
        assert raw.get("last") == {"last": b"49"}
        assert raw.commit(tid).status == ABORTED
        assert raw.get("open") == {"open": None}


def test_two_sidecars_with_gossip_and_without(server: Server, start: Callable[..., Daemon]) -> None:
    option = "--redis-prefix" if isinstance(server, Redis) else "--postgres-schema"
    for part, gossips in (("with_gossip", True), ("without", False)):
        both = []
        one_at, two_at = free_offset(), free_offset()
        for name, offset, other in (("one", one_at, two_at), ("two", two_at, one_at)):
            peer = ("--peer", f"127.0.0.1:{other}") if gossips else ()
            more = (option, part, "--port-offset", offset, *peer)
            both.append(start(*on(server, *more), name=f"{part}-{name}"))
        with Raw(both[0].ipc) as one, Raw(both[1].ipc) as two:
            for number, (writer, reader) in enumerate([(one, two), (two, one)] * 3):
                wanted: dict[str, bytes | None] = dict.fromkeys("abc", b"%d" % number)
                writer.write(dict.fromkeys("abc", b"%d" % number))
                until(lambda reader=reader, wanted=wanted: reader.get(list("abc")) == wanted)  # type: ignore[misc]
        for daemon in both:
            daemon.kill()


def test_a_server_that_dies_under_load(server: Server, start: Callable[..., Daemon]) -> None:
    daemon = start(*on(server))
    acknowledged: list[int] = []
    stop = threading.Event()

    def write() -> None:
        with Raw(daemon.ipc) as raw:
            for number in itertools.count():
                if stop.is_set():
                    return
                if raw.try_write({f"k{number}": b"%d" % number}):
                    acknowledged.append(number)

    writer = threading.Thread(target=write)
    writer.start()
    for _ in range(2):
        before = len(acknowledged)
        until(lambda before=before: len(acknowledged) > before + 20)  # type: ignore[misc]
        server.kill()
        server.start()
    before = len(acknowledged)
    until(lambda: len(acknowledged) > before + 20)
    stop.set()
    writer.join()
    daemon.kill()
    with Raw(start(*on(server)).ipc) as raw:
        values = raw.get([f"k{number}" for number in acknowledged])
        assert values == {f"k{number}": b"%d" % number for number in acknowledged}
