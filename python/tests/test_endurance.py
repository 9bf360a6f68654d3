"""The client outlasts its sidecar, and costs little to import, to make and to drop."""

from __future__ import annotations

import asyncio
import gc
import os
import subprocess
import sys
from pathlib import Path

import pytest

import aft
import aft.aio
from aft.testing import FakeAft, Fault
from tests.chaos import Chaos
from tests.responder import Responder
from tests.sidecar import BINARY, Sidecar

with_daemon = pytest.mark.skipif(BINARY is None, reason="the daemon is not built")


@with_daemon
def test_default_options_outlast_a_kill_and_a_drain(ipc_dir: Path) -> None:
    Chaos(ipc_dir).run(["kill", "drain"])


def test_the_deadline_ends_the_tries_and_no_count() -> None:
    fake = FakeAft()
    retries: list[aft.Retry] = []
    fake.fail_next("start", Fault.NO_SIDECAR, times=10_000)
    with pytest.raises(aft.SidecarUnavailable):
        fake.client(on_retry=retries.append).run(lambda txn: None)
    assert sum(retry.pause_s for retry in retries) == pytest.approx(30)


@with_daemon
def test_dropped_clients_leave_nothing(ipc_dir: Path) -> None:
    async def make_and_drop(count: int) -> tuple[int, int]:
        for _ in range(count):
            aft.Client(ipc_dir).run(lambda txn: txn.get("a"), deadline=120)
            await aft.aio.AsyncClient(ipc_dir).run(lambda txn: txn.get("a"), deadline=120)
        descriptors = len(os.listdir("/dev/fd"))
        gc.collect()
        return descriptors, len(gc.get_objects())

    async def main() -> None:
        descriptors, objects = await make_and_drop(20)
        later = await make_and_drop(200)
        assert later[0] <= descriptors
        assert later[1] < objects + 100

    daemon = Sidecar(ipc_dir, "--storage", "memory")
    try:
        asyncio.run(main())
    finally:
        daemon.end()


def test_a_put_imports_nothing_slow(ipc_dir: Path, responder: Responder) -> None:
    program = (
        "import sys, aft; aft.Client(sys.argv[1], deadline=60).put('a', b'1');"
        "print(*{'zmq', 'asyncio', 'numpy', 'opentelemetry'} & set(sys.modules))"
    )
    command = [sys.executable, "-c", program, str(ipc_dir)]
    imported = subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()
    assert imported == []
