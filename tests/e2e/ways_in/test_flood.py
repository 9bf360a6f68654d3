"""More connections than file descriptors, on each socket. The sidecar must go on serving."""

from __future__ import annotations

import contextlib
import resource
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from daemon import Daemon, until
from ports import free_offset
from wire import Calling, NoAnswer, Raw

#: The smallest number of descriptors with which a sidecar starts, and the number of connections.
LIMIT, FLOOD = 1024, 1200
#: The greeting of a ZeroMQ connection, without anything after it.
GREETING = b"\xff\0\0\0\0\0\0\0\1\x7f\3\0NULL" + bytes(48)
#: The answer of a client with a PUSH socket.
READY = b"\4\x27\5READY\x0bSocket-Type\0\0\0\4PUSH\x08Identity\0\0\0\0"
NODE_PORTS = (7777, 9000, 9001, 9100, 9200, 10000, 10100)


@pytest.fixture(autouse=True)
def _descriptors() -> Iterator[None]:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


class Flood:
    """Connections that are opened as fast as possible and held open."""

    def __init__(self) -> None:
        self.open: list[socket.socket] = []

    def at(self, family: int, address: str | tuple[str, int], says: bytes, count: int = FLOOD) -> None:
        for _ in range(count):
            one = socket.socket(family)
            one.setblocking(False)
            self.open.append(one)
            with contextlib.suppress(OSError):
                one.connect(address)
                one.send(says)

    def end(self) -> None:
        for one in self.open:
            one.close()
        self.open.clear()


@pytest.fixture
def flood() -> Iterator[Flood]:
    made = Flood()
    yield made
    made.end()


def limited(limit: int = LIMIT) -> tuple[str, ...]:
    return ("sh", "-c", f'ulimit -n {limit}; exec "$0" "$@"')


def descriptors(daemon: Daemon) -> int:
    return len(list(Path(f"/proc/{daemon.process.pid}/fd").iterdir()))


def answers(daemon: Daemon) -> bool:
    """Whether new clients are served."""
    try:
        with Raw(daemon.ipc) as raw, Calling(daemon.ipc) as calling:
            return bool(raw.start().id and calling.start().id)
    except (NoAnswer, OSError):
        return False


def test_too_few_descriptors_are_refused(launch: Callable[..., Daemon]) -> None:
    daemon = launch("--storage", "memory", on=limited(79))
    assert daemon.process.wait(20) == 64
    daemon.wait_for_log("80 are needed")


@pytest.mark.parametrize("limit", [96, 512, LIMIT - 1])
def test_a_sidecar_with_few_descriptors_warns_and_serves(
    launch: Callable[..., Daemon], limit: int
) -> None:
    daemon = launch(on=limited(limit)).wait_until_ready()
    daemon.wait_for_log(f"only {limit} files, and {LIMIT} are needed")
    with Calling(daemon.ipc) as calling:
        calling.put({"k": b"v"})
        assert calling.get("k") == {"k": b"v"}


@pytest.mark.parametrize("says", [b"", GREETING, GREETING + READY, b"rubbish" * 20])
@pytest.mark.parametrize("name", ["start", "get", "commit", "call"])
def test_a_flood_of_clients(launch: Callable[..., Daemon], flood: Flood, name: str, says: bytes) -> None:
    daemon = launch("--storage", "memory", on=limited()).wait_until_ready()
    with Raw(daemon.ipc) as raw, Calling(daemon.ipc) as calling:
        raw.put({"k": b"v"})
        flood.at(socket.AF_UNIX, str(daemon.ipc / name), says)
        assert raw.get("k") == {"k": b"v"}, "existing clients are served"
        assert calling.get("k") == {"k": b"v"}
        assert daemon.is_alive()
        assert descriptors(daemon) < LIMIT
        assert '"ready":true' in daemon.admin("/readyz")
    flood.end()
    until(lambda: answers(daemon))
    assert daemon.terminate() == 0


@pytest.mark.parametrize("name", ["start", "call"])
def test_no_descriptor_is_left_for_new_clients(
    launch: Callable[..., Daemon], flood: Flood, name: str
) -> None:
    daemon = launch("--storage", "memory").wait_until_ready()
    allowed = resource.prlimit(daemon.process.pid, resource.RLIMIT_NOFILE)
    with Calling(daemon.ipc) as calling:
        calling.put({"k": b"v"})
        used = descriptors(daemon)
        resource.prlimit(daemon.process.pid, resource.RLIMIT_NOFILE, (used + 2, allowed[1]))
        flood.at(socket.AF_UNIX, str(daemon.ipc / name), b"", 20)
        until(lambda: descriptors(daemon) >= used + 2)
        assert calling.get("k") == {"k": b"v"}, "existing clients are served"
        resource.prlimit(daemon.process.pid, resource.RLIMIT_NOFILE, allowed)
        until(lambda: answers(daemon))
    assert daemon.terminate() == 0


def test_a_flood_at_all_doors(launch: Callable[..., Daemon], flood: Flood) -> None:
    daemon = launch(on=limited()).wait_until_ready()
    host, _, port = daemon.admin_address.rpartition(":")
    with Calling(daemon.ipc) as calling:
        for says in (b"", GREETING + READY):
            for name in ("start", "get", "put", "continue", "commit", "abort", "call"):
                flood.at(socket.AF_UNIX, str(daemon.ipc / name), says, FLOOD // 4)
            flood.at(socket.AF_INET, (host, int(port)), b"GET /metrics HT", FLOOD // 4)
            calling.put({"k": says})
            assert calling.get("k") == {"k": says}
    flood.end()
    until(lambda: answers(daemon))
    assert daemon.terminate() == 0


@pytest.mark.parametrize("says", [b"", b"GET /readyz HTTP/1.1\r\nHost: ", b"GET / HTTP/1.1\r\n\r\n"])
def test_a_flood_at_the_admin_endpoint(launch: Callable[..., Daemon], flood: Flood, says: bytes) -> None:
    daemon = launch("--storage", "memory", on=limited()).wait_until_ready()
    host, _, port = daemon.admin_address.rpartition(":")
    flood.at(socket.AF_INET, (host, int(port)), says)
    assert '"ready":true' in daemon.admin("/readyz"), "a complete request is answered"
    assert descriptors(daemon) < LIMIT
    with Raw(daemon.ipc) as raw:
        assert raw.start().id


def test_half_a_request_is_not_kept(daemon: Daemon) -> None:
    host, _, port = daemon.admin_address.rpartition(":")
    with socket.create_connection((host, int(port))) as half:
        half.sendall(b"GET /readyz HTTP/1.1\r\nHo")
        half.settimeout(20)
        with contextlib.suppress(ConnectionError):
            while half.recv(1000):
                pass


def test_who_says_nothing_is_not_kept(daemon: Daemon) -> None:
    with socket.socket(socket.AF_UNIX) as silent:
        silent.connect(str(daemon.ipc / "get"))
        silent.settimeout(20)
        with contextlib.suppress(ConnectionError):
            while silent.recv(1000):
                pass
    until(lambda: daemon.status()["sockets"]["connections"] == 0)


@pytest.mark.parametrize("says", [b"", GREETING + READY])
def test_a_flood_at_the_ports_for_nodes(
    launch: Callable[..., Daemon], flood: Flood, says: bytes, server: object
) -> None:
    offset = free_offset()
    store = ("--storage", "anna", "--anna-isolation=false", "--anna-routing", server.routing)  # type: ignore[attr-defined]
    daemon = launch(*store, "--port-offset", offset, "--peer", "127.0.0.2", on=limited())
    daemon.wait_until_ready()
    with Calling(daemon.ipc) as calling:
        for port in NODE_PORTS:
            flood.at(socket.AF_INET, ("127.0.0.1", port + int(offset)), says, FLOOD // 3)
            calling.put({"k": str(port).encode()})
            assert calling.get("k") == {"k": str(port).encode()}
        assert descriptors(daemon) < LIMIT
    flood.end()
    until(lambda: answers(daemon))
    assert daemon.terminate() == 0
