"""`--store` and `AFT_STORE`: the commands without a daemon."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import aft
import pytest

from children import STORES, Stores, is_alive, line_of, server_of
from daemon import BINARY, Daemon, run, until


@pytest.fixture(autouse=True)
def program(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AFT_BIN", BINARY)


def output_of(*arguments: str, **variables: str) -> str:
    done = run(*arguments, **variables)
    assert done.returncode == 0, done.stderr + done.stdout
    return done.stdout


@contextlib.contextmanager
def running(*arguments: str) -> Iterator[subprocess.Popen[str]]:
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([BINARY, *arguments], text=True, env={}, **pipes) as process:
        try:
            yield process
        finally:
            process.kill()


def text_at(url: str) -> str:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with contextlib.suppress(OSError), opener.open(url, timeout=30) as reply:
        return reply.read().decode()
    return ""


@pytest.mark.parametrize("kind", STORES)
def test_the_commands_work_beside_an_application(kind: str, stores: Stores, place: Path) -> None:
    url = stores.url(kind)
    (place / "rows.csv").write_text("key,value\nloaded,1\n")
    with aft.start(url) as client:
        client.declare_group("orders", "billing")
        client.run(lambda txn: (txn.put("price", b"7"), txn.emit("orders", b"17")))
        child = server_of(client._driver.transport.address)
        assert output_of("get", "--store", url, "price").strip() == "7"
        assert "billing" in output_of("queue", AFT_STORE=url)
        assert "17" in output_of("queue", "show", "orders", "billing", "--store", url)
        assert "price" in output_of("scan", AFT_STORE=url)
        assert "7" in output_of("watch", "--limit", "1", "price", AFT_STORE=url)
        assert output_of("lock", "--store", url, "job", "--", "echo", "held") == "held\n"
        assert output_of("health", "--store", url) == "ready\n"
        output_of("load", "--store", url, "--key-column", "key", str(place / "rows.csv"))
        assert client.get("loaded") is not None
        assert json.loads(output_of("inspect", "--json", AFT_STORE=url))["storage"] == kind
        assert json.loads(output_of("gc", "--once", "--json", "--store", url))["passes"] == 2
        output_of("backup", "--store", url, str(place / "backup"))
        assert output_of("get", "--store", str(place / "backup"), "price").strip() == "7"
        assert server_of(client._driver.transport.address) == child


def test_only_a_command_that_writes_creates_a_store(place: Path) -> None:
    store = str(place / "data")
    refused = run("get", "--store", store, "key")
    assert (refused.returncode, "holds no store" in refused.stderr) == (1, True)
    assert run("health", "--store", store).returncode == 1
    assert not (place / "data").exists()
    output_of("put", "--store", store, "key", "value")
    assert "1 keys" in output_of("check", "--store", store)


def test_gc_deletes_old_versions_beside_an_application(place: Path) -> None:
    store = str(place / "data")
    times = ["--txn-lifetime=0.2s", "--txn-timeout=0.2s", "--clock-bound=0.2s"]
    with aft.start(store, flags=["--collect-each=1h"]) as client:
        client.get("key")
        # The sidecar itself waits for this transaction.
        with client.transaction() as txn:
            txn.get("other")
            for number in range(5):
                client.put("key", b"%d" % number)

            def deleted() -> int:
                done = output_of("gc", "--once", "--json", "--store", store, *times)
                return json.loads(done)["swept"]["versions"]

            until(deleted)
        assert client.get("key") == b"4"


@pytest.mark.parametrize("kind", STORES)
def test_the_page_shows_the_backlog_and_outlasts_its_sidecar(kind: str, stores: Stores) -> None:
    url = stores.url(kind)
    with aft.start(url) as client:
        client.declare_group("orders", "billing")
        client.run(lambda txn: txn.emit("orders", b"17"))
        with running("page", "--store", url, "--admin", "127.0.0.1:0") as page:
            address = line_of(page).rpartition("page=")[2]

            def has_backlog() -> bool:
                lines = text_at(f"{address}metrics").splitlines()
                return any(
                    "backlog_messages{" in one and "billing" in one and one.endswith(" 1")
                    for one in lines
                )

            until(has_backlog)
            assert "<html" in text_at(address)
            child = server_of(json.loads(text_at(f"{address}status"))["sidecar"]["ipc_dir"])
            os.kill(child, signal.SIGKILL)
            until(lambda: not is_alive(child))
            until(has_backlog)
            page.terminate()
            assert page.wait(60) == 0
        until(lambda: not text_at(f"{address}livez"))


def test_an_application_takes_the_store_over_from_a_command(place: Path) -> None:
    store = str(place / "data")
    output_of("put", "--store", store, "key", "1")
    with running("watch", "--store", store, "key") as watch:
        assert line_of(watch) == "key\t1"
        with aft.start(store, flags=["--value-bytes-max=1KiB"]) as client:
            with pytest.raises(aft.InvalidRequest):
                client.put("key", bytes(2000))
            client.put("key", b"2")
            until(lambda: line_of(watch) == "key\t2")


@pytest.mark.parametrize("kind", STORES)
def test_a_daemon_takes_the_same_address(kind: str, stores: Stores, place: Path) -> None:
    url, ipc = stores.url(kind), str(place / "ipc")
    output_of("put", "--store", url, "key", "1")
    with running("sidecar", "--store", url, "--ipc-dir", ipc, "--admin", "127.0.0.1:0") as daemon:
        assert f'storage="{kind} ' in line_of(daemon)
        assert output_of("get", "--ipc-dir", ipc, "key").strip() == "1"
        assert output_of("get", "--store", url, "key").strip() == "1"
        assert output_of("health", "--store", url) == "ready\n"
        assert "live keys" in output_of("inspect", "--store", url)


def test_a_command_does_not_guess_between_a_daemon_and_a_store(daemon: Daemon, place: Path) -> None:
    store = place / "other"
    both = {"AFT_IPC_DIR": str(daemon.ipc), "AFT_STORE": str(store)}
    refused = run("put", "key", "1", **both)
    assert refused.returncode == 1
    assert "both AFT_IPC_DIR and AFT_STORE" in refused.stderr
    assert output_of("scan", "--ipc-dir", str(daemon.ipc), **both) == ""
    assert not store.exists()
    assert output_of("health", **both) == "ready\n"


def test_a_flag_wins_over_the_variable_and_no_password_shows(place: Path) -> None:
    url, store = "redis://:secret-word@127.0.0.1:1", str(place / "data")
    output_of("put", "--store", store, "key", "1", AFT_STORE=url, AFT_IPC_DIR=str(place / "none"))
    assert "1 keys" in output_of("check", "--data-dir", store, AFT_STORE=url)
    assert "1 keys" in output_of("check", "--store", store, AFT_STORAGE="redis", AFT_REDIS_URL=url)
    assert 'storage = "memory"' in output_of("dev", "--print-config", AFT_STORE=url)
    shown = output_of("sidecar", "--print-config", AFT_STORE=url + "\n")
    assert 'storage = "redis"' in shown
    assert "secret-word" not in shown + output_of("get", "--help", AFT_STORE=url)
    for arguments in (
        ("sidecar", "--store", url, "--storage", "memory"),
        ("get", "--store", url, "--ipc-dir", store, "key"),
        ("inspect", "--store", "mysql://u:secret-word@127.0.0.1"),
    ):
        refused = run(*arguments)
        assert refused.returncode != 0
        assert "--store" in refused.stderr
        assert "secret-word" not in refused.stderr
