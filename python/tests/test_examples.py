"""The examples run: with a child, or with an in-memory node behind the sockets of a daemon."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.responder import Responder, until
from tests.sidecar import BINARY

EXAMPLES = Path(__file__).parents[1] / "examples"
REDIS = shutil.which("redis-server", path=f"{EXAMPLES.parents[1]}/target/bin:{os.environ['PATH']}")

needs_program = pytest.mark.skipif(BINARY is None, reason="the daemon is not built")


def printed(name: str, directory: Path, **variables: str) -> str:
    environment = {key: text for key, text in os.environ.items() if key != "AFT_IPC_DIR"}
    done = subprocess.run(
        [sys.executable, "-W", "error", str(EXAMPLES / name)],
        cwd=directory,
        env={**environment, "AFT_BIN": BINARY or "", **variables},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert "Warning" not in done.stderr
    return done.stdout


@needs_program
@pytest.mark.parametrize(
    ("name", "says"),
    [
        ("quickstart.py", "still:   b'Ada'"),
        ("async_.py", "100 sensors are on"),
        ("retry.py", "delivery 3: already placed, 9 left"),
        ("recipes/cron_job.py", "days charged: 1"),
        ("dags/on_processes.py", "bill: 150, replayed: True"),
    ],
)
def test_example(name: str, says: str, tmp_path: Path) -> None:
    assert says in printed(name, tmp_path)
    assert (tmp_path / "shop-data").is_dir()


def test_example_for_cloudburst(ipc_dir: Path, responder: Responder) -> None:
    assert "read: no value yet" in printed("cloudburst_style.py", ipc_dir, AFT_IPC_DIR=str(ipc_dir))


def test_example_for_the_socket_call(ipc_dir: Path, responder: Responder) -> None:
    assert "found:     b'Ada'" in printed("without_client.py", ipc_dir, AFT_IPC_DIR=str(ipc_dir))


@needs_program
@pytest.mark.skipif(REDIS is None, reason="Redis is not installed")
def test_messages_reach_redis(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = [
        str(REDIS),
        "--port",
        str(port),
        "--bind",
        "127.0.0.1",
        "--save",
        "",
        "--dir",
        str(tmp_path),
    ]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as redis:
        try:
            until(lambda: is_open(port))
            said = printed("outbox.py", tmp_path, REDIS_HOST="127.0.0.1", REDIS_PORT=str(port))
            assert said == "forwarded: 3\nagain:     0\nin Redis:  3\n"
        finally:
            redis.terminate()


def is_open(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
