"""What is logged: how often, in which words, and in which colours."""

from __future__ import annotations

import os
import re
import subprocess
import time
from collections.abc import Callable
from datetime import datetime
from itertools import pairwise
from pathlib import Path

import pytest
import zmq
from aft._wire import aft_pb2 as aft

from anna import Server, storage
from daemon import BINARY, Daemon, Served, until
from ports import free_offset
from wire import Raw

ESCAPE = "\x1b["
#: The sidecar warns of an option that belongs to another store.
DOUBTFUL = ("--storage", "memory", "--redis-prefix", "unused")


def times(log: str, text: str) -> list[float]:
    """When the lines with a text were logged."""
    lines = [line for line in log.splitlines() if text in line]
    return [datetime.fromisoformat(line.split()[0]).timestamp() for line in lines]


def test_each_kind_of_trouble_is_logged_once_a_second(daemon: Daemon, raw: Raw) -> None:
    no_keys = raw.request("get", None).SerializeToString()
    end = time.monotonic() + 2.5
    while time.monotonic() < end:
        for request in (b"\xff\xff", no_keys):
            raw.push["get"].send(request)
        raw.receive("get")
    for kind in ("undecodable", "no_keys"):
        logged = times(daemon.logged(), f'kind="{kind}"')
        assert len(logged) >= 2, f"{kind} is logged although another kind was logged at the same time"
        assert all(later - earlier > 0.99 for earlier, later in pairwise(logged))
    daemon.wait_for_log("lines like the next one were not logged")


def test_a_damaged_commit_is_called_so(
    start: Callable[..., Daemon], server: Server, offset: str
) -> None:
    daemon = start(*storage(server, "--port-offset", offset, "--peer", f"127.0.0.1:{free_offset()}"))
    record = aft.TransactionRecord(id="no id", timestamp=-1, writeSet=["", "a" * 100_000])
    message = aft.TransactionList(records=[record], origin="127.0.0.1:1", first=1).SerializeToString()
    context = zmq.Context()
    teller = context.socket(zmq.PUSH)
    teller.connect(f"tcp://127.0.0.1:{7777 + int(offset)}")
    teller.send(message)
    until(lambda: "damaged commit" in daemon.logged())
    assert "bad request" not in daemon.logged()
    assert daemon.counter("aft_peer_messages_bad_total") == 1
    context.destroy(linger=0)


def test_settings_are_logged_by_name(place: Path, start: Callable[..., Daemon]) -> None:
    daemon = start("--storage", "memory", "--log", "info")
    manager = Served(place / "managerlog", ("manager", "--port-offset", free_offset(), "--log", "info"))
    try:
        manager.wait_until_ready()
        assert manager.terminate() == 0
    finally:
        manager.kill()
    assert daemon.terminate() == 0
    for served, named in ((daemon, 'storage="memory"'), (manager, "node_timeout_s=5")):
        log = served.logged()
        assert named in log
        # Structs, and values that may be missing, as Rust shows them to programmers.
        assert not re.search(r"\w+ \{|Some\(|None\b", log), log


def on_terminal(place: Path, **environment: str) -> str:
    """What a sidecar shows on a terminal: a warning, and the line that it is ready."""
    ipc = place / "ipc"
    window, terminal = os.openpty()
    env = {**os.environ, **environment}
    given = [BINARY, "sidecar", *DOUBTFUL, "--ipc-dir", str(ipc), "--admin", "127.0.0.1:0"]
    with subprocess.Popen(given, stdout=terminal, stderr=terminal, env=env) as process:
        os.close(terminal)
        shown = b""
        while b"has no effect" not in shown or b"ready" not in shown:
            shown += os.read(window, 4096)
        process.terminate()
    os.close(window)
    return shown.decode()


def test_only_a_terminal_shows_colours(
    place: Path, launch: Callable[..., Daemon], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("NO_COLOR", raising=False)
    assert ESCAPE in on_terminal(place)
    assert ESCAPE in on_terminal(place, NO_COLOR="")
    assert ESCAPE not in on_terminal(place, NO_COLOR="1")
    daemon = launch(*DOUBTFUL).wait_until_ready()
    daemon.wait_for_log("has no effect")
    assert ESCAPE not in daemon.logged()
