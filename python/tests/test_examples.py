"""The examples run, with an in-memory node behind real sockets."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.responder import BATCHED, Responder, until

EXAMPLES = Path(__file__).parents[1] / "examples"
REDIS = shutil.which("redis-server", path=f"{EXAMPLES.parents[1]}/target/bin:{os.environ['PATH']}")


@pytest.mark.parametrize(
    ("name", "says"),
    [
        ("quickstart.py", "still:   b'Ada'"),
        ("async_.py", "100 sensors are on"),
        ("cloudburst_style.py", "read: no value yet"),
    ],
)
def test_example(name: str, says: str, ipc_dir: Path, responder: Responder) -> None:
    done = subprocess.run(
        [sys.executable, "-W", "error", str(EXAMPLES / name)],
        env={**os.environ, "AFT_IPC_DIR": str(ipc_dir)},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert says in done.stdout


@pytest.mark.parametrize("calls", [BATCHED, True], indirect=True)
@pytest.mark.parametrize(
    ("name", "says"),
    [
        ("without_client.py", "found:     b'Ada'"),
        ("retry.py", "delivery 3: already placed, 9 left"),
    ],
)
def test_example_for_the_socket_call(name: str, says: str, ipc_dir: Path, responder: Responder) -> None:
    test_example(name, says, ipc_dir, responder)


@pytest.mark.skipif(REDIS is None, reason="Redis is not installed")
@pytest.mark.parametrize("calls", [BATCHED, True], indirect=True)
def test_messages_reach_redis(
    ipc_dir: Path, responder: Responder, monkeypatch: pytest.MonkeyPatch
) -> None:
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
        str(ipc_dir),
    ]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as redis:
        try:
            until(lambda: is_open(port))
            monkeypatch.setenv("REDIS_HOST", "127.0.0.1")
            monkeypatch.setenv("REDIS_PORT", str(port))
            test_example("outbox.py", "forwarded: 3\nagain:     0\nin Redis:  3", ipc_dir, responder)
        finally:
            redis.terminate()


def is_open(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
