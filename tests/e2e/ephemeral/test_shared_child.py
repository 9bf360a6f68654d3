"""The child of an embedded store belongs to no parent, and to no store that has been replaced."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import urllib.request
from collections.abc import Callable
from pathlib import Path

import aft
import pytest

from children import is_alive, line_of, python, server_of
from daemon import BINARY, Daemon, run, until
from ports import free_port

JOB = """
import sys, aft
client = aft.start(sys.argv[1])
print(client.increment("count"))
sys.stdin.readline()
"""

RESTORES = {
    "emptied": "rm -r data/* && cp -a backup/* data/",
    "moved": "mv data old && cp -a backup data",
    "files": "find data -type f -delete && cp -a backup/. data/",
}


@pytest.fixture(autouse=True)
def program(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AFT_BIN", BINARY)


def child_of(client) -> int:
    return server_of(client._driver.transport.address)


def test_the_output_of_a_job_ends_with_the_job(place: Path) -> None:
    with python(JOB, str(place / "data"), stderr=subprocess.PIPE) as job:
        assert line_of(job) == "1"
        with aft.start(place / "data") as client:
            assert client.increment("count") == 2
            child = child_of(client)
            job.communicate("\n", timeout=60)
            assert (client.increment("count"), child_of(client)) == (3, child)


def test_a_stopped_job_stops_no_other_process(place: Path) -> None:
    with python(JOB, str(place / "data"), start_new_session=True) as job:
        assert line_of(job) == "1"
        os.killpg(job.pid, signal.SIGSTOP)
        try:
            with aft.start(place / "data") as client:
                assert client.increment("count") == 2
        finally:
            os.killpg(job.pid, signal.SIGCONT)


def test_a_new_program_takes_the_store_over_and_keeps_it(place: Path) -> None:
    with aft.start(place / "data") as old:
        assert old.increment("count") == 1
        first = child_of(old)
        shutil.copy(BINARY, place / "aft")
        with aft.start(place / "data", program=place / "aft") as new:
            assert new.increment("count") == 2
            until(lambda: not is_alive(first))
            assert old.increment("count") == 3
            aft.start(place / "data").close()
            assert Path(f"/proc/{child_of(old)}/exe").readlink() == place / "aft"
            # The program is uninstalled, as by a rollback.
            (place / "aft").unlink()
            with aft.start(place / "data") as again:
                assert again.increment("count") == 4
                assert Path(f"/proc/{child_of(again)}/exe").samefile(BINARY)


def test_a_child_serves_http_also_if_another_one_was_first(place: Path) -> None:
    address = f"127.0.0.1:{free_port()}"
    with aft.start(place / "data") as worker, aft.start(place / "data", flags=["--http", address]):
        worker.put("stock/lamp", b"3")
        with aft.Client(f"http://{address}") as remote:
            assert next(remote.watch(prefix="stock/")) == {"stock/lamp": b"3"}
        request = urllib.request.Request(
            f"http://{address}/v1/transact",
            json.dumps({"steps": [{"add": {"key": "stock/lamp", "amount": 1}}]}).encode(),
            {"Content-Type": "application/json"},
        )
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request).close()
        assert worker.get("stock/lamp") == b"4"


def back_up_and_go_on(client, place: Path) -> None:
    client.put("price", b"good")
    assert run("backup", "--store", str(place / "data"), str(place / "backup")).returncode == 0
    client.put("price", b"bad")


@pytest.mark.parametrize("how", RESTORES)
def test_a_restore_beside_a_worker_loses_no_later_commit(how: str, place: Path) -> None:
    with aft.start(place / "data") as worker:
        back_up_and_go_on(worker, place)
        subprocess.run(RESTORES[how], shell=True, cwd=place, check=True)
        with aft.start(place / "data") as client:
            assert client.get("price") == b"good"
            client.put("order/1", b"lamp")
            assert worker.get("order/1", fresh=True) == b"lamp"
            assert worker.get("price") == b"good"
            worker.put("order/2", b"desk")
            child = child_of(client)
    until(lambda: not is_alive(child))
    with aft.start(place / "data") as client:
        assert dict(client.items()) == {"order/1": b"lamp", "order/2": b"desk", "price": b"good"}


def test_a_fresh_read_right_after_a_restore_has_the_restored_value(place: Path) -> None:
    with aft.start(place / "data") as worker:
        back_up_and_go_on(worker, place)
        (place / "data").rename(place / "old")
        (place / "backup").rename(place / "data")
        assert worker.get("price", fresh=True) == b"good"


@pytest.mark.parametrize("how", ["emptied", "files"])
def test_a_daemon_ends_after_a_restore_and_leaves_the_backup_whole(
    how: str, place: Path, start: Callable[..., Daemon]
) -> None:
    daemon = start(data=place / "data")
    with aft.Client(daemon.ipc) as patient, aft.Client(daemon.ipc, deadline=3) as client:
        back_up_and_go_on(patient, place)
        subprocess.run(RESTORES[how], shell=True, cwd=place, check=True)
        with pytest.raises(aft.AftError):
            client.run(lambda txn: txn.put("order/1", b"lamp"), retries=0)
    assert daemon.process.wait(60) != 0
    assert "was replaced, as by a restore" in daemon.logged()
    with aft.start(place / "data") as client:
        assert dict(client.items()) == {"price": b"good"}
