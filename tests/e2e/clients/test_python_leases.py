"""A local sidecar renews the lease of a Python process that works, and of no loop that has stopped."""

from __future__ import annotations

import contextlib
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import aft
import pytest

from children import line_of, python
from daemon import BINARY, until

BEGINNING = """
import ctypes, signal, sys, aft
client = aft.start(sys.argv[1])
def loop(**options):
    return client.consume("jobs", "all", lease=0.3, **options)
"""

KEEPS_THE_LOCK = """
for message in client.consume("jobs", "all", lease=2):
    print("held")
    ctypes.PyDLL(None).sleep(4)
"""

STOPS = {
    "a pool is left": "for message in loop(auto_ack=False): break",
    "the client's block ends": "with client: next(messages := loop(auto_ack=False))",
    "the body hangs after its end": "client.ack(next(messages := loop()))",
    "the process is paused": "next(kept := loop()); print('held'); signal.raise_signal(signal.SIGSTOP)",
}


@pytest.fixture
def client(place: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[aft.Client[bytes]]:
    monkeypatch.setenv("AFT_BIN", BINARY)
    with aft.start(place / "data") as client:
        client.run(lambda txn: txn.emit("jobs", b"1"))
        yield client


def test_a_job_that_keeps_the_interpreter_lock_keeps_its_lease(client, place: Path) -> None:
    with python(BEGINNING + KEEPS_THE_LOCK, str(place / "data")) as worker:
        assert line_of(worker) == "held"
        while worker.poll() is None:
            assert not list(client.consume("jobs", "all", wait=0.1))
        assert (worker.returncode, client.groups("jobs")[0].backlog) == (0, 0)


@pytest.mark.parametrize("way", STOPS)
def test_a_loop_that_stops_renewing_loses_its_lease(client, place: Path, way: str) -> None:
    client.run(lambda txn: txn.emit("jobs", b"1"))
    code = f"{BEGINNING}{STOPS[way]}\nprint('held'); sys.stdin.read()"
    with python(code, str(place / "data")) as worker:
        assert line_of(worker) == "held"
        with contextlib.closing(client.consume("jobs", "all", wait=30)) as other:
            assert next(other).payload == b"1"


def test_a_paused_process_begins_no_job_that_it_has_lost_meanwhile(client, place: Path) -> None:
    client.declare_group("late", "all", shared=True)
    code = f"""{BEGINNING}
for message in client.consume("late", "all", wait=60, lease=0.3):
    print(message.payload.decode())
"""
    with python(code, str(place / "data")) as worker:
        client.run(lambda txn: txn.emit("late", b"first"))
        assert line_of(worker) == "first"
        # The request that acknowledges this message waits for the next one.
        until(lambda: not client.groups("late")[0].backlog)
        worker.send_signal(signal.SIGSTOP)
        lost = client.run(lambda txn: txn.emit("late", b"lost")).value
        assert client.drop("late", "all", [lost]) == 1
        time.sleep(0.3)  # The pause must outlast the lease.
        client.run(lambda txn: txn.emit("late", b"next"))
        worker.send_signal(signal.SIGCONT)
        assert line_of(worker) == "next"
