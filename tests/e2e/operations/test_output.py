"""Standard output and standard error without a reader, closed, or on a full disk."""

from __future__ import annotations

import contextlib
import fcntl
import os
import signal
import subprocess
import termios
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest

from daemon import BINARY, Daemon, run, until
from ports import free_offset, free_port
from wire import Raw

#: The status of a command whose report could not be written.
NOT_WRITTEN = 74
#: Commands that report something and end. The first ones need no store.
REPORTS: Sequence[Sequence[str]] = [
    ("--help",),
    ("--version",),
    ("sidecar", "--help"),
    ("sidecar", "--print-config"),
    ("sidecar", "--check-config"),
    ("sim", "--seeds", "2"),
    ("sim", "--seed", "1", "--trace"),
    ("inspect", "--json"),
    ("inspect",),
    ("gc", "--once", "--json"),
]


@pytest.fixture
def store(start: Callable[..., Daemon]) -> Path:
    """A store at rest."""
    daemon = start()
    assert daemon.terminate() == 0
    return daemon.data


def with_store(command: Sequence[str], store: Path) -> Sequence[str]:
    return [BINARY, *command, *(("--data-dir", str(store)) if command[0] in ("inspect", "gc") else ())]


@contextlib.contextmanager
def closed_pipe() -> Iterator[int]:
    """The writing end of a pipe whose reader has gone."""
    reader, writer = os.pipe()
    os.close(reader)
    yield writer
    os.close(writer)


@contextlib.contextmanager
def full_pipe() -> Iterator[int]:
    """The writing end of a pipe that is full and has no reader."""
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(writer, bytes(4096))
    os.set_blocking(writer, True)
    yield writer
    os.close(writer)
    os.close(reader)


@contextlib.contextmanager
def closed_terminal() -> Iterator[int]:
    """A terminal whose window was closed."""
    window, terminal = os.openpty()
    os.close(window)
    yield terminal
    os.close(terminal)


@pytest.mark.parametrize("command", REPORTS, ids=" ".join)
def test_a_report_that_nobody_reads_fails_quietly(store: Path, command: Sequence[str]) -> None:
    with closed_pipe() as pipe:
        done = subprocess.run(
            with_store(command, store), stdout=pipe, stderr=subprocess.PIPE, timeout=60, check=False
        )
    assert (done.returncode, done.stderr) == (NOT_WRITTEN, b"")


@pytest.mark.parametrize("command", REPORTS, ids=" ".join)
def test_a_report_that_does_not_fit_fails(store: Path, command: Sequence[str]) -> None:
    with open("/dev/full", "w") as full:
        done = subprocess.run(
            with_store(command, store), stdout=full, stderr=subprocess.PIPE, timeout=60, check=False
        )
    assert done.returncode == NOT_WRITTEN
    assert done.stderr.startswith(b"aft: cannot write to standard output: No space left"), done.stderr


@pytest.mark.parametrize("unusable", [closed_pipe, closed_terminal])
def test_progress_and_errors_that_nobody_reads_change_no_status(
    store: Path, unusable: Callable[[], contextlib.AbstractContextManager[int]]
) -> None:
    for command, status in (
        (("gc", "--once"), 0),
        (("gc", "--nonsense"), 2),
        (("gc", "--share", "1"), 2),
    ):
        with unusable() as error:
            done = subprocess.run(
                with_store(command, store), stdout=subprocess.PIPE, stderr=error, timeout=60, check=False
            )
        assert done.returncode == status, command


def test_an_error_that_nobody_reads_holds_no_end_up() -> None:
    with full_pipe() as pipe:
        command = [BINARY, "inspect", "--data-dir", "/nowhere"]
        assert subprocess.run(command, stderr=pipe, timeout=30, check=False).returncode == 1


@contextlib.contextmanager
def unread(arguments: Sequence[str], out: int, error: int) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen([BINARY, *arguments], stdout=out, stderr=error) as process:
        try:
            yield process
        finally:
            process.kill()


def is_answered(port: int, path: str) -> bool:
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=5) as answer:
            return bool(answer.status == 200)
    except OSError:
        return False


@pytest.mark.parametrize("unusable", [closed_pipe, full_pipe, closed_terminal])
def test_a_daemon_serves_whoever_reads_its_output(
    place: Path, unusable: Callable[[], contextlib.AbstractContextManager[int]]
) -> None:
    for command, path in (
        (("sidecar", "--storage", "memory", "--ipc-dir", str(place / "ipc")), "/readyz"),
        (("manager", "--port-offset", free_offset()), "/readyz"),
        (("anna-server", "--port-offset", "free"), "/status"),
    ):
        port = free_port()
        given = [*command, "--admin", f"127.0.0.1:{port}", "--log", "debug"]
        with unusable() as output, unread(given, output, output) as process:
            until(lambda port=port, path=path: is_answered(port, path))  # type: ignore[misc]
            process.terminate()
            assert process.wait(20) == 0, command


def test_a_sidecar_outlives_its_terminal(place: Path) -> None:
    window, terminal = os.openpty()

    def own_terminal() -> None:
        os.setsid()
        fcntl.ioctl(terminal, termios.TIOCSCTTY, 0)

    given = ["sidecar", "--storage", "memory", "--ipc-dir", str(place / "ipc"), "--admin", "127.0.0.1:0"]
    process = subprocess.Popen(
        [BINARY, *given], stdin=terminal, stdout=terminal, stderr=terminal, preexec_fn=own_terminal
    )
    try:
        assert os.read(window, 5) == b"ready"
        # The kernel sends SIGHUP.
        os.close(window)
        os.close(terminal)
        with Raw(place / "ipc") as raw:
            raw.push["get"].send(b"\xff\xff")
            raw.write({"k": b"v"})
            assert raw.get("k") == {"k": b"v"}
        process.send_signal(signal.SIGTERM)
        assert process.wait(20) == 0
    finally:
        process.kill()
        process.wait()


def test_a_wrong_option_is_named_on_standard_error() -> None:
    refused = run("sidecar", "--nonsense")
    assert refused.returncode == 2
    assert refused.stdout == ""
    assert "--nonsense" in refused.stderr
