"""Paths and addresses as people type them where no shell reads them."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import aft
import pytest

from daemon import Daemon, Served, run, until
from redis_server import Redis


@pytest.fixture
def home(place: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The home directory. The current directory is another one."""
    for name in ("home", "current"):
        (place / name).mkdir()
    monkeypatch.setenv("HOME", str(place / "home"))
    monkeypatch.chdir(place / "current")
    return place / "home"


def test_a_tilde_is_the_home_directory_in_files_flags_and_variables(home: Path, place: Path) -> None:
    (home / "aft.toml").write_text('data-dir = "~/data"\nhistory = "~/history"\n')
    assert run("keys", "new", "~/key").returncode == 0
    command = ["sidecar", "--config=~/aft.toml", "--cluster-key=~/key"]
    daemon = Served(place / "log", command, {"AFT_IPC_DIR": "~/ipc"})
    try:
        daemon.wait_until_ready()
        assert run("put", "k", "v", AFT_IPC_DIR="~/ipc").returncode == 0
        assert run("health", "--ipc-dir=~/ipc").returncode == 0
        assert run("backup", "~/copy", AFT_CONFIG="~/aft.toml").returncode == 0
        with aft.Client("~/ipc", deadline=60) as client:
            assert client.get("k") == b"v"
    finally:
        daemon.kill()
    assert {path.name for path in home.iterdir()} == {
        "aft.toml",
        "copy",
        "data",
        "history",
        "ipc",
        "key",
    }
    assert list(Path().iterdir()) == []


@pytest.mark.parametrize("path", ["~other/data", "$HOME/data", "${HOME}/data"])
def test_what_only_a_shell_can_replace_is_refused(home: Path, path: str) -> None:
    for option in ("data-dir", "ipc-dir", "tokens", "history", "config"):
        refused = run("sidecar", "--print-config", f"--{option}={path}")
        assert refused.returncode == 64
        assert re.search(f"--{option}: .*does not replace", refused.stderr)
    assert list(home.iterdir()) == []


def test_a_store_in_a_directory_with_the_name_tilde_stays_in_use(
    home: Path, start: Callable[..., Daemon]
) -> None:
    first = start(data=Path("~/data").absolute())
    assert run("put", "k", "v", AFT_IPC_DIR=str(first.ipc)).returncode == 0
    assert first.terminate() == 0
    second = start(data=Path("~/data"))
    assert run("get", "k", AFT_IPC_DIR=str(second.ipc)).stdout == "v\n"
    second.wait_for_log("a ~ that is the name of a directory")
    assert list(home.iterdir()) == []


@pytest.mark.parametrize("scheme", ["unix", "redis+unix"])
def test_the_check_accepts_a_socket_of_redis(place: Path, scheme: str) -> None:
    server = Redis(place, "--unixsocket", str(place / "redis.sock")).start()
    try:
        until((place / "redis.sock").exists)
        store = ("--storage=redis", f"--redis-url={scheme}://{place}/redis.sock")
        checked = run("sidecar", "--check-config=connect", f"--ipc-dir={place / 'ipc'}", *store)
        assert checked.returncode == 0, checked.stdout
    finally:
        server.kill()
