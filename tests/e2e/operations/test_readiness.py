"""Probes: whether a sidecar lives, and whether it is ready for work, with the reason if not."""

from __future__ import annotations

import signal
import urllib.error
from collections.abc import Callable, Mapping
from pathlib import Path

import pytest

from anna import Server, storage
from daemon import Daemon, Served, until
from ports import free_offset
from redis_server import Redis
from wire import Raw

#: A dead store is noticed within about this time, without traffic.
NOTICED = 10.0
#: What a loaded machine may add.
SLACK = 5.0


def code(daemon: Daemon, path: str) -> int:
    try:
        daemon.admin(path)
    except urllib.error.HTTPError as error:
        return error.code
    return 200


def test_all_checks_have_names(daemon: Daemon, start: Callable[..., Daemon], server: Server) -> None:
    own = {"worker", "store", "log_loaded", "ipc_sockets", "call", "draining", "clock"}
    shared = start(*storage(server, "--port-offset", free_offset()), name="shared")
    for one, names in ((daemon, own), (shared, own | {"log_followed"})):
        found = one.readiness()
        assert found["checks"] == dict.fromkeys(names, "ok")
        assert (found["ready"], found["reason"]) == (True, None)
        assert 0 <= found["seconds_since_success"]["store"] < 60


def test_a_manager_says_whether_it_follows_a_log(place: Path, server: Server) -> None:
    for options, log in (((), "none"), (storage(server), "followed")):
        manager = Served(place / "log", ["manager", "--port-offset", free_offset(), *options])
        try:
            checks = {"worker": "ok", "sockets": "ok", "log": log}
            manager.wait_until_ready()
            until(lambda: manager.readiness()["checks"] == checks)  # noqa: B023
            assert manager.readiness()["ready"]
        finally:
            manager.kill()


@pytest.mark.parametrize("kind", ["redis", "anna"])
@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGSTOP], ids=["dead", "silent"])
def test_a_dead_store_is_noticed_without_traffic(
    place: Path,
    start: Callable[..., Daemon],
    request: pytest.FixtureRequest,
    kind: str,
    how: signal.Signals,
) -> None:
    store: Redis | Server
    if kind == "redis":
        store = Redis(place).start()
        request.addfinalizer(store.kill)
        daemon = start("--storage", "redis", "--redis-url", store.url)
    else:
        store = request.getfixturevalue("server")
        daemon = start(*storage(store, "--port-offset", free_offset()))
    assert daemon.counter("aft_store_reachable") == 1
    assert store.process
    if how == signal.SIGKILL:
        store.kill()
    else:
        store.process.send_signal(how)
    until(lambda: not daemon.readiness()["ready"], NOTICED + SLACK)
    until(lambda: daemon.counter("aft_store_reachable") == 0, NOTICED + SLACK)
    until(lambda: daemon.readiness()["checks"]["store"] != "ok", SLACK)
    reason = daemon.readiness()["reason"]
    assert "the store has not answered for" in reason or "a storage node of Anna is silent" in reason
    assert (code(daemon, "/readyz"), code(daemon, "/livez")) == (503, 200)
    until(lambda: daemon.counter("aft_store_errors_total") > 0)
    until(lambda: daemon.readiness()["checks"]["log_followed"] != "ok")
    if how == signal.SIGKILL:
        store.start()
    else:
        store.process.send_signal(signal.SIGCONT)
    until(lambda: daemon.readiness()["ready"])
    assert daemon.counter("aft_store_reachable") == 1


def test_a_broken_disk_is_noticed(launch: Callable[..., Daemon], place: Path, shim: Path) -> None:
    broken = place / "broken"
    environment: Mapping[str, str] = {"LD_PRELOAD": str(shim), "AFT_TEST_BROKEN": str(broken)}
    daemon = launch(environment=environment).wait_until_ready()
    with Raw(daemon.ipc) as raw:
        tid = raw.start().id
        raw.put({"k": b"v"}, tid)
        broken.touch()
        raw.push["commit"].send(raw.commit_request(tid))
        until(lambda: not daemon.readiness()["ready"], NOTICED + SLACK)
        assert "reopening after a failure" in daemon.readiness()["checks"]["store"]
        broken.unlink()
        until(lambda: daemon.readiness()["ready"])


def test_a_sidecar_that_ends_is_not_ready(daemon: Daemon, raw: Raw) -> None:
    raw.start()
    daemon.process.terminate()
    until(lambda: not daemon.readiness()["ready"])
    assert "ending" in daemon.readiness()["checks"]["draining"]
    assert code(daemon, "/livez") == 200
