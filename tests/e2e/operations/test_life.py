"""The start and the end of a sidecar: signals at any time, the environment, logs, and file rights."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import socket
import stat
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from daemon import BINARY, Daemon, run, until
from test_configuration import printed
from wire import Raw

#: Options for a command that ends by itself.
TEXT: dict[str, Any] = {"capture_output": True, "text": True, "check": False, "timeout": 30}
#: Runs a command whose new files would be open to every user.
UMASK_0 = ("sh", "-c", 'umask 0; exec "$@"', "sh")


@pytest.fixture
def silent() -> Iterator[int]:
    """A port that accepts connections and never sends anything."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield int(server.getsockname()[1])


def catches(daemon: Daemon, what: signal.Signals) -> bool:
    """Whether the process has a handler for a signal."""
    text = Path(f"/proc/{daemon.process.pid}/status").read_text()
    caught = next(line.split()[1] for line in text.splitlines() if line.startswith("SigCgt"))
    return bool(int(caught, 16) >> (what - 1) & 1)


@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGINT])
@pytest.mark.parametrize(
    "options",
    [
        ("redis", "--redis-url", "redis://127.0.0.1:{port}"),
        ("anna", "--anna-routing", "127.0.0.1:{port}"),
        ("dynamodb", "--dynamodb-region", "x", "--dynamodb-endpoint", "http://127.0.0.1:{port}"),
        (
            "s3",
            "--default-isolation=read-atomic",
            "--s3-region=x",
            "--s3-endpoint=http://127.0.0.1:{port}",
        ),
    ],
    ids=lambda value: value[0] if isinstance(value, tuple) else value.name,
)
def test_a_signal_ends_a_sidecar_that_waits_for_its_store(
    launch: Callable[..., Daemon], silent: int, options: tuple[str, ...], how: signal.Signals
) -> None:
    options = tuple(option.format(port=silent) for option in options)
    secrets = {"AWS_ACCESS_KEY_ID": "x", "AWS_SECRET_ACCESS_KEY": "x"}
    daemon = launch("--storage", *options, environment=secrets)
    until(lambda: catches(daemon, signal.SIGHUP))
    daemon.process.send_signal(signal.SIGHUP)
    daemon.process.send_signal(how)
    assert daemon.process.wait(5) == 0, daemon.logged()
    assert not (daemon.ipc / "get").exists()


def test_a_hangup_without_a_file_does_no_harm(daemon: Daemon, raw: Raw) -> None:
    daemon.process.send_signal(signal.SIGHUP)
    until(lambda: "no --config file" in daemon.logged())
    assert raw.start().id


def test_an_empty_variable_is_not_set() -> None:
    settings = printed()
    empty = {"AFT_" + name.upper().replace("-", "_"): "" for name in settings}
    assert printed(**empty, AFT_CONFIG="") == settings
    for command in ("sidecar", "manager", "gc", "inspect"):
        assert run(command, "--help", **empty, AFT_NODE_TIMEOUT="", AFT_GOSSIP_BOUND="").returncode == 0
    gone = run("gc", "--once", "--data-dir", "/nowhere", **{**empty, "AFT_CONFIG": ""})
    assert "there is no store in /nowhere" in gone.stderr


@pytest.mark.parametrize("level", ["", " ", "aft=info", "hyper=debug", "WARN"])
def test_warnings_are_logged(launch: Callable[..., Daemon], level: str) -> None:
    daemon = launch("--storage", "memory", environment={"AFT_LOG": level}).wait_until_ready()
    with Raw(daemon.ipc) as raw:
        raw.push["get"].send(b"\xff\xff")
        until(lambda: "bad request" in daemon.logged())


def test_a_log_that_nobody_reads_holds_nobody_up(launch: Callable[..., Daemon], place: Path) -> None:
    os.mkfifo(place / "unread log")
    unread = ("sh", "-c", f'exec 3<>"{place}/unread log"; exec "$0" "$@" 2>&3')
    daemon = launch("--storage", "memory", "--log", "trace", on=unread).wait_until_ready()
    with Raw(daemon.ipc) as raw:
        for number in range(2_000):
            raw.put({"k": b"%d" % number})
        assert raw.get("k") == {"k": b"1999"}
    assert daemon.terminate() == 0


def test_a_report_that_nobody_reads_to_its_end_is_no_panic() -> None:
    for reader in ("true", "head -1"):
        command = f'"{BINARY}" sidecar --print-config | {reader}'
        done = subprocess.run(["sh", "-c", command], capture_output=True, text=True, check=True)
        assert done.stderr == ""
    full = subprocess.run(["sh", "-c", f'"{BINARY}" sidecar --print-config >/dev/full'], **TEXT)
    assert (full.returncode, full.stderr) == (
        74,
        "aft: cannot write to standard output: No space left on device (os error 28)\n",
    )


def test_too_few_threads_are_refused() -> None:
    with tempfile.TemporaryDirectory() as directory:
        # The limit does not apply to root, and other users cannot read root's directories.
        os.chmod(directory, 0o755)
        binary = shutil.copy(BINARY, directory)
        other = ["setpriv", "--reuid", "54321", "--clear-groups"] if os.geteuid() == 0 else []
        limited = [*other, "prlimit", "--nproc=20", binary, "sidecar", "--storage", "memory"]
        refused = subprocess.run(limited, **TEXT)
    assert refused.returncode == 64
    assert "threads, and 32 are needed; raise the limit of processes" in refused.stderr


@pytest.mark.parametrize("level", ["warnings", "err", "all", "aft=warnings"])
def test_a_level_that_is_none_is_refused(level: str) -> None:
    for command in (("sidecar", "--check-config"), ("manager",), ("anna-server",), ("gc", "--once")):
        refused = run(*command, "--log", level)
        assert refused.returncode == 64, command
        assert "use error, warn" in refused.stderr


def open_to_others(place: Path) -> list[str]:
    """The files and directories to which other users have any right."""
    found = []
    for path in [place, *place.rglob("*")]:
        # A running store replaces its temporary files.
        with contextlib.suppress(FileNotFoundError):
            if stat.S_IMODE(path.lstat().st_mode) & 0o077:
                found.append(str(path))
    return found


def test_values_are_for_the_sidecars_user_only(launch: Callable[..., Daemon], place: Path) -> None:
    history = place / "history"
    daemon = launch("--history", str(history), on=UMASK_0).wait_until_ready()
    with Raw(daemon.ipc) as raw:
        raw.put({"k": b"v" * 100_000})
    assert daemon.terminate() == 0
    assert open_to_others(daemon.data) == []
    assert stat.S_IMODE(history.stat().st_mode) == 0o600
    # An earlier version created its store with these rights.
    os.chmod(daemon.data, 0o755)
    launch(on=UMASK_0, name="again").wait_until_ready()
    assert open_to_others(daemon.data) == []
