"""What a sidecar sends to systemd."""

from __future__ import annotations

import contextlib
import ctypes
import os
import select
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from daemon import Daemon, run, until

PTRACE_DETACH, PTRACE_SEIZE, PTRACE_INTERRUPT = 17, 0x4206, 0x4207


@pytest.fixture
def systemd(place: Path) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(place / "notify"))
        listener.settimeout(120)
        yield listener


def test_a_sidecar_serves_when_it_says_so(launch: Callable[..., Daemon], systemd: socket.socket) -> None:
    daemon = launch(environment={"NOTIFY_SOCKET": systemd.getsockname()})
    assert systemd.recv(100).split() == [b"READY=1"]
    assert run("put", "k", "v", "--ipc-dir", str(daemon.ipc)).returncode == 0


@contextlib.contextmanager
def frozen_main_thread(pid: int) -> Iterator[None]:
    """Stop the thread that serves requests. A signal would stop all threads."""
    ptrace = ctypes.CDLL(None).ptrace
    if ptrace(PTRACE_SEIZE, pid, None, None) != 0:
        pytest.skip("this system does not allow ptrace")
    ptrace(PTRACE_INTERRUPT, pid, None, None)
    os.waitpid(pid, 0)
    try:
        yield
    finally:
        ptrace(PTRACE_DETACH, pid, None, None)


def count_waiting(listener: socket.socket) -> int:
    count = 0
    while select.select([listener], [], [], 0)[0] and count < 100:
        count += listener.recv(100).strip() == b"WATCHDOG=1"
    return count


def test_the_watchdog_is_fed_only_while_requests_are_served(
    launch: Callable[..., Daemon], systemd: socket.socket
) -> None:
    environment = {"NOTIFY_SOCKET": systemd.getsockname(), "WATCHDOG_USEC": "30000"}
    daemon = launch(environment=environment, on=("sh", "-c", 'WATCHDOG_PID=$$ exec "$0" "$@"'))
    until(lambda: systemd.recv(100).strip() == b"READY=1", 120)
    admin = daemon.wait_until_ready().admin_address
    assert systemd.recv(100).strip() == b"WATCHDOG=1"
    with frozen_main_thread(daemon.process.pid):
        count_waiting(systemd)
        assert run("health", "--live", "--admin", admin, "--timeout", "1s").returncode == 1
        assert count_waiting(systemd) <= 1, "only one message can have been on its way"
    assert [systemd.recv(100).strip() for _ in range(3)] == [b"WATCHDOG=1"] * 3


def test_a_sidecar_serves_although_systemd_is_gone(launch: Callable[..., Daemon], place: Path) -> None:
    daemon = launch(environment={"NOTIFY_SOCKET": str(place / "gone")}).wait_until_ready()
    until(lambda: "cannot notify systemd" in daemon.logged(), 60)
    assert run("put", "k", "v", "--ipc-dir", str(daemon.ipc)).returncode == 0
