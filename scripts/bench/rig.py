"""Runs `aft bench workload`, and the servers that the benchmark does not start itself."""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

READY_WITHIN_S = 60


def workload(aft: str, *options: str) -> dict[str, dict[str, Any]]:
    """Run the benchmark, and return the results by way."""
    command = [aft, "bench", "workload", "--json", *options]
    print(shlex.join(command), file=sys.stderr)
    done = subprocess.run(command, stdout=subprocess.PIPE, check=True)
    return {way["way"]: way for way in json.loads(done.stdout)["ways"]}


def through(rival: str, where: str) -> list[str]:
    """The options that run the transactions in `rivals.py`."""
    program = [sys.executable, str(Path(__file__).with_name("rivals.py")), rival, where]
    return ["--over", "program", "--program", shlex.join(program)]


@contextlib.contextmanager
def sidecar(aft: str, directory: Path, *options: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run a sidecar with its sockets in a directory."""
    command = [aft, "sidecar", f"--ipc-dir={directory}", "--admin=127.0.0.1:0", "--log=error", *options]
    with _running(command, subprocess.PIPE) as process:
        if process.stdout is None or not process.stdout.readline().startswith(b"ready"):
            sys.exit("the sidecar has not started")
        yield process


@contextlib.contextmanager
def redis(directory: Path) -> Iterator[str]:
    """Run a Redis server, and yield its URL."""
    port = _free_port()
    options = ["--bind", "127.0.0.1", "--port", str(port), "--dir", str(directory), "--save", ""]
    with _running(["redis-server", *options], subprocess.DEVNULL):
        _wait_for(port, "Redis")
        yield f"redis://127.0.0.1:{port}"


@contextlib.contextmanager
def s3() -> Iterator[str]:
    """Run a server of S3 for tests, and yield its URL. Programs that start later have its credentials."""
    port = _free_port()
    os.environ.update(AWS_ACCESS_KEY_ID="test", AWS_SECRET_ACCESS_KEY="test")
    settings = ["BIND_HOST=127.0.0.1", f"GATEWAY_PORT={port}", "SERVICES=s3", "LOG_LEVEL=WARNING"]
    with _running(["env", *settings, "ministack"], subprocess.DEVNULL):
        _wait_for(port, "ministack")
        yield f"http://127.0.0.1:{port}"


def _free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


def _wait_for(port: int, name: str) -> None:
    until = time.monotonic() + READY_WITHIN_S
    while not _is_open(port):
        if time.monotonic() > until:
            sys.exit(f"{name} has not started")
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
