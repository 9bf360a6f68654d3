"""The socket directory: its owner, its content, and the deletion of its files by a cleaner."""

from __future__ import annotations

import os
import shutil
import socket
from collections.abc import Callable
from pathlib import Path

import aft
import pytest

from children import server_of
from daemon import Daemon, run, until
from test_start import directory_of
from wire import Calling, Raw

NAMES = ("start", "get", "put", "continue", "commit", "abort", "transact", "next", "call")
root_only = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")


def refused(ipc: Path, data: str = "memory") -> str:
    ended = run("sidecar", "--ipc-dir", str(ipc), "--storage", data, "--admin", "127.0.0.1:0")
    assert ended.returncode == 1
    assert "panicked" not in ended.stderr
    return ended.stderr


def serves(daemon: Daemon) -> bool:
    with Calling(daemon.ipc) as calling, Raw(daemon.ipc) as raw:
        return bool(calling.start().id and raw.start().id)


@pytest.mark.parametrize("name", [".aft.lock", *NAMES])
def test_a_link_is_not_followed(place: Path, name: str) -> None:
    precious, ipc = place / "precious", place / "ipc"
    precious.write_text("precious")
    ipc.mkdir()
    (ipc / name).symlink_to(precious)
    told = refused(ipc)
    assert f"rm -r {ipc / name}" in told
    assert precious.read_text() == "precious"
    assert precious.stat().st_mode & 0o777 == 0o644
    assert (ipc / name).is_symlink()


@root_only
def test_a_directory_belongs_to_the_sidecar_or_to_root(
    launch: Callable[..., Daemon], place: Path
) -> None:
    ipc = place / "ipc"
    ipc.mkdir()
    os.chown(ipc, 12345, -1)
    assert f"chown 0 {ipc}" in refused(ipc)
    for name in (".aft.lock", "get"):
        os.chown(ipc, 0, 0)
        if name == "get":
            with socket.socket(socket.AF_UNIX) as other:
                other.bind(str(ipc / name))
        else:
            (ipc / name).touch()
        os.chown(ipc / name, 12345, -1)
        assert f"rm -r {ipc / name}" in refused(ipc)
        (ipc / name).unlink()
    launch("--storage", "memory").wait_until_ready()


@pytest.mark.parametrize("mode", [0o777, 0o1777, 0o2777])
def test_a_directory_that_all_may_write_to_is_refused(
    launch: Callable[..., Daemon], place: Path, mode: int
) -> None:
    ipc = place / "ipc"
    ipc.mkdir()
    ipc.chmod(mode)
    told = refused(ipc)
    assert f"{mode:04o}" in told
    assert f"chmod o-w {ipc}" in told
    assert list(ipc.iterdir()) == []
    ipc.chmod(mode & ~0o002)
    assert serves(launch("--storage", "memory").wait_until_ready())


def test_a_directory_of_its_own_is_not_warned_of(daemon: Daemon) -> None:
    assert daemon.ipc.stat().st_mode & 0o777 == 0o770
    assert {(daemon.ipc / name).stat().st_mode & 0o777 for name in NAMES} == {0o770}
    assert daemon.logged() == ""


@pytest.mark.parametrize("gone", [NAMES, ("call",), ("get",), (".aft.lock",), (*NAMES, ".aft.lock"), ()])
def test_what_a_cleaner_removes_is_there_again(daemon: Daemon, gone: tuple[str, ...]) -> None:
    with Calling(daemon.ipc) as calling, Raw(daemon.ipc) as raw:
        raw.put({"k": b"v"})
        for name in gone:
            (daemon.ipc / name).unlink()
        if not gone:
            shutil.rmtree(daemon.ipc)
        until(lambda: all((daemon.ipc / name).exists() for name in (*NAMES, ".aft.lock")))
        assert serves(daemon)
        assert calling.get("k") == {"k": b"v"}, "existing connections stay open"
        assert daemon.readiness()["ready"]
    assert f"process {daemon.process.pid}" in refused(daemon.ipc)


@pytest.mark.parametrize("gone", [".aft.admin", ".aft.lock"])
def test_commands_find_the_admin_endpoint_after_a_cleaner(daemon: Daemon, gone: str) -> None:
    (daemon.ipc / gone).unlink()
    daemon.wait_for_log("were created again")
    until(lambda: run("health", "--live", "--ipc-dir", str(daemon.ipc)).returncode == 0)


def test_each_file_of_a_child_comes_back(place: Path) -> None:
    store = str(place / "data")
    with aft.start(store) as client:
        directory = Path(directory_of(client))
        names = {file.name for file in directory.iterdir()}
        assert {".aft.control", ".aft.child", ".aft.admin"} <= names
        child = server_of(str(directory))
        for name in names:
            (directory / name).unlink()
        until(lambda: all((directory / name).exists() for name in names))
        assert run("health", "--live", "--store", store).returncode == 0
        with aft.start(store):
            assert server_of(str(directory)) == child, "a later program joins the same child"


def test_a_lock_that_was_removed_lets_nobody_in(daemon: Daemon) -> None:
    for _ in range(5):
        (daemon.ipc / ".aft.lock").unlink()
        assert "another sidecar" in refused(daemon.ipc)
    assert serves(daemon)


def test_readiness_says_that_clients_do_not_find_it(daemon: Daemon) -> None:
    assert daemon.readiness()["checks"]["ipc_sockets"] == "ok"
    (daemon.ipc / "get").unlink()
    (daemon.ipc / "get").mkdir()
    state = daemon.readiness()
    assert not state["ready"]
    assert f"rm -r {daemon.ipc / 'get'}" in state["checks"]["ipc_sockets"]
    (daemon.ipc / "get").rmdir()
    assert daemon.readiness()["ready"]
    assert serves(daemon)


def test_the_first_does_not_remove_what_is_the_seconds(
    launch: Callable[..., Daemon], daemon: Daemon
) -> None:
    # The first sidecar is stopped, so that it notices nothing before the second one has started.
    os.kill(daemon.process.pid, 19)
    shutil.rmtree(daemon.ipc)
    second = launch("--storage", "memory").wait_until_ready()
    os.kill(daemon.process.pid, 18)
    state = until(lambda: None if (found := daemon.readiness())["ready"] else found)
    assert f"process {second.process.pid}" in state["checks"]["ipc_sockets"]
    assert daemon.terminate() == 0
    assert serves(second)
    assert second.readiness()["ready"]
