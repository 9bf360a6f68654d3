"""What the tests of ephemeral sidecars share: stores, a network that drops connections, processes."""

from __future__ import annotations

import contextlib
import select
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from postgres_server import Postgres
from redis_server import Redis

SHARED = ["postgres", "redis"]
STORES = [*SHARED, "embedded"]


class Stores:
    """One PostgreSQL server for all tests, and a Redis server for each test."""

    def __init__(self, postgres: Postgres, place: Path, stack: contextlib.ExitStack) -> None:
        self.postgres, self.place, self.stack = postgres, place, stack
        self.redis: Redis | None = None

    def url(self, kind: str) -> str:
        """The URL of an empty store."""
        if kind == "postgres":
            self.postgres.sql("DROP SCHEMA IF EXISTS aft CASCADE")
            return self.postgres.url
        if kind == "redis":
            self.redis = Redis(self.place, "--appendonly", "yes", "--appendfsync", "no").start()
            self.stack.callback(self.redis.kill)
            return self.redis.url
        return str(self.place / "data")


def options_of(url: str) -> tuple[str, ...]:
    """The options of `aft sidecar` for the URL of a server."""
    kind = url.partition(":")[0]
    return ("--storage", kind, f"--{kind}-url", url, "--create")


class Network:
    """Carries connections to a server. It can drop connections without a sign."""

    def __init__(self, url: str) -> None:
        self._port = int(url.rpartition(":")[2].partition("/")[0])
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = url.replace(f":{self._port}", f":{self._listener.getsockname()[1]}")
        self.open: set[int] = set()
        self._accepted = 0
        self._dropped_below = 0
        threading.Thread(target=self._accept, daemon=True).start()

    def drop_connections(self) -> None:
        """Let nothing pass on the open connections any more, as a NAT does that has forgotten them."""
        self._dropped_below = self._accepted

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                number, self._accepted = self._accepted, self._accepted + 1
                self.open.add(number)
                threading.Thread(target=self._carry, args=(client, number), daemon=True).start()

    def _carry(self, client: socket.socket, number: int) -> None:
        with (
            contextlib.suppress(OSError),
            client,
            socket.socket() as server,
            contextlib.ExitStack() as stack,
        ):
            stack.callback(self.open.discard, number)
            server.connect(("127.0.0.1", self._port))
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while True:
                source = select.select([client, server], [], [])[0][0]
                if not (data := source.recv(1 << 16)):
                    return
                if number >= self._dropped_below:
                    (server if source is client else client).sendall(data)


@contextlib.contextmanager
def relay(
    url: str,
    before_request: Callable[[bytes], None] = lambda _: None,
    before_reply: Callable[[bytes], None] = lambda _: None,
    piece_bytes: int = 1 << 20,
) -> Iterator[str]:
    """Carry connections to a server, and call a function before each request or reply goes on."""
    port = int(url.rpartition(":")[2].partition("/")[0])

    def carry(near: socket.socket) -> None:
        with contextlib.suppress(OSError), near, socket.create_connection(("127.0.0.1", port)) as far:
            for end in (near, far):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := (source := select.select([near, far], [], [])[0][0]).recv(piece_bytes):
                (before_request if source is near else before_reply)(data)
                (far if source is near else near).sendall(data)

    def accept() -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=carry, args=[listener.accept()[0]], daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=accept, daemon=True).start()
        yield url.replace(f":{port}", f":{listener.getsockname()[1]}")
        listener.shutdown(socket.SHUT_RDWR)


def server_of(directory: str) -> int:
    """The process that serves a socket directory."""
    return int(Path(directory, ".aft.lock").read_text())


def is_alive(pid: int) -> bool:
    """The first thread of a killed process may end before the others, which keep its sockets open."""
    try:
        state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
        return state != "Z" or len(list(Path(f"/proc/{pid}/task").iterdir())) > 1
    except OSError:
        return False


@contextlib.contextmanager
def python(code: str, *arguments: str, **how: Any) -> Iterator[subprocess.Popen[str]]:
    """Run a program with pipes, and kill it at the end."""
    command = [sys.executable, "-u", "-c", code, *arguments]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, **how
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def line_of(process: subprocess.Popen[str], after: str | None = None) -> str:
    """Send a line, if one is given, and read one."""
    assert process.stdin
    assert process.stdout
    if after is not None:
        print(after, file=process.stdin, flush=True)
    return process.stdout.readline().strip()
