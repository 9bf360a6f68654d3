"""Starts the servers of a measurement, and runs `aft bench`."""

from __future__ import annotations

import contextlib
import glob
import json
import os
import pwd
import shlex
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any
from unittest import mock

READY_WITHIN_S = 60


def bench(aft: str, *arguments: str) -> Any:
    """Run a benchmark of the program, and return its results."""
    done = subprocess.run([aft, "bench", *arguments, "--json"], capture_output=True, check=False)
    if done.returncode != 0:
        raise RuntimeError(f"{shlex.join(done.args)} has failed: {done.stderr.decode(errors='replace')}")
    return json.loads(done.stdout)


@contextlib.contextmanager
def sidecar(aft: str, directory: Path, *options: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run a sidecar with its sockets in a directory."""
    command = [aft, "sidecar", f"--ipc-dir={directory}", "--admin=127.0.0.1:0", "--log=error", *options]
    with _running(command, subprocess.PIPE) as process:
        if process.stdout is None or not process.stdout.readline().startswith(b"ready"):
            raise RuntimeError(f"{shlex.join(command)} has not started")
        yield process


@contextlib.contextmanager
def redis(directory: Path, under: Sequence[str] = ()) -> Iterator[str]:
    """Run a Redis server, and yield its URL. ``under`` is a command that runs the server."""
    port = free_port()
    options = ["--bind", "127.0.0.1", "--port", str(port), "--dir", str(directory), "--save", ""]
    # The server has no persistence. A variable also reaches the children of `aft.start`.
    accepted = mock.patch.dict(os.environ, AFT_REDIS_ACCEPT_RISK="true")
    with accepted, _running([*under, "redis-server", *options], subprocess.DEVNULL):
        _wait_until(lambda: _is_open(port), "Redis")
        yield f"redis://127.0.0.1:{port}"


@contextlib.contextmanager
def postgres(*settings: str) -> Iterator[str]:
    """Run a PostgreSQL server that syncs its commits, and yield its URL."""
    found = shutil.which("initdb") or max(glob.glob("/usr/lib/postgresql/*/bin/initdb"), default="")
    if not found:
        raise RuntimeError("PostgreSQL is not installed: the program initdb is missing")
    initdb, port = Path(found).resolve(), free_port()
    with tempfile.TemporaryDirectory(prefix="aft-postgres-") as place:
        owner: dict[str, Any] = {"cwd": place}
        if os.geteuid() == 0:
            # The server refuses to run as root.
            user = pwd.getpwnam("daemon")
            os.chown(place, user.pw_uid, user.pw_gid)
            owner |= {"user": user.pw_uid, "group": user.pw_gid}
        create = [str(initdb), "--pgdata=data", "--auth=trust", "--username=bench", "--no-sync"]
        subprocess.run([*create, "--encoding=UTF8"], stdout=subprocess.DEVNULL, check=True, **owner)
        listen = ["-h", "127.0.0.1", "-p", str(port), "-k", place]
        command = [str(initdb.with_name("postgres")), "-D", "data", *listen, *settings]
        with subprocess.Popen(command, stderr=subprocess.DEVNULL, **owner) as server:
            try:
                state = Path(place, "data/postmaster.pid")
                _wait_until(
                    lambda: state.exists() and "ready" in state.read_text().split(), "PostgreSQL"
                )
                yield f"postgres://bench@127.0.0.1:{port}/postgres"
            finally:
                server.send_signal(signal.SIGQUIT)


@contextlib.contextmanager
def etcd(directory: Path) -> Iterator[str]:
    """Run etcd as a cluster of one member, and yield its address."""
    if not shutil.which("etcd"):
        raise RuntimeError("etcd is not installed: the program etcd is missing")
    port = free_port()
    clients, peers = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{free_port()}"
    options = [
        *(f"--{kind}-client-urls={clients}" for kind in ("listen", "advertise")),
        *(f"--{kind}-peer-urls={peers}" for kind in ("listen", "initial-advertise")),
        f"--initial-cluster=default={peers}",
        f"--data-dir={directory}/etcd",
        "--logger=zap",
        "--log-level=error",
    ]
    with _running(["etcd", *options], subprocess.DEVNULL):
        _wait_until(lambda: _is_open(port), "etcd")
        yield f"127.0.0.1:{port}"


def free_port() -> int:
    """Find a port of the loopback address that no server uses."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


def _wait_until(is_ready: Callable[[], bool], name: str) -> None:
    until = time.monotonic() + READY_WITHIN_S
    while not is_ready():
        if time.monotonic() > until:
            raise RuntimeError(f"{name} has not started")
        time.sleep(0.05)


def _is_open(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextlib.contextmanager
def _running(command: list[str], output: int) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command, stdout=output) as process:
        try:
            yield process
        finally:
            process.kill()
