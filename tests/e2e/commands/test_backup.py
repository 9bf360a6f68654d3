"""`aft backup` and `aft check`: copies of an embedded store whose sidecar runs."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import aft
import pytest

from daemon import BINARY, Daemon, run, until
from http_api import Http
from test_export import FORGETFUL

ACCOUNTS = [f"account/{number}" for number in range(200)]
#: The sidecar deletes garbage, and forgets deleted keys, as soon as it may.
EAGER = ("--collect-each=50ms", "--sweep-each=200ms")


def backup(daemon: Daemon, copy: Path) -> Any:
    command = [BINARY, "backup", "--json", "--data-dir", str(daemon.data), str(copy)]
    return json.loads(subprocess.check_output(command, timeout=300))


def contents(daemon: Daemon) -> dict[str, bytes]:
    with aft.Client(daemon.ipc, deadline=60) as client:
        return dict(client.items())


@contextlib.contextmanager
def transfers(daemon: Daemon) -> Iterator[list[int]]:
    """Move money, and number the transfers. The list has the numbers that were acknowledged."""
    acknowledged: list[int] = []
    stop = threading.Event()

    def transfer(txn: aft.Transaction, number: int) -> None:
        for name, amount in zip(random.sample(ACCOUNTS, 2), (-7, 7), strict=True):
            txn.put(name, str(int(txn.get(name) or 0) + amount).encode().ljust(20_000))
        txn.put("last", str(number).encode())

    def work() -> None:
        with aft.Client(daemon.ipc, deadline=60) as client:
            for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
                with client.transaction(id=f"transfer-{number}") as txn:
                    transfer(txn, number)
                acknowledged.append(number)

    worker = threading.Thread(target=work)
    worker.start()
    try:
        yield acknowledged
        assert worker.is_alive()
    finally:
        stop.set()
        worker.join()


def test_a_backup_under_load_shows_one_moment(start: Callable[..., Daemon], place: Path) -> None:
    daemon = start(*EAGER)
    with aft.Client(daemon.ipc, deadline=60) as client:
        assert client.resolve("given-up") is aft.Outcome.ABORTED
    before = {}
    with transfers(daemon) as acknowledged:
        until(lambda: len(acknowledged) > 300 and daemon.counter("aft_garbage_total"), 200)
        for name in ("one", "two", "three"):
            before[name] = acknowledged[-1]
            backup(daemon, place / name)
    for name, number in before.items():
        restored = start(name=name, data=place / name)
        values = {key: int(value) for key, value in contents(restored).items()}
        last = values.pop("last")
        assert (sum(values.values()), last >= number) == (0, True)
        with aft.Client(restored.ipc, deadline=60) as client:
            # Exactly the transfers whose effect the copy has are known to have committed.
            ids = ["transfer-0", f"transfer-{last}", f"transfer-{last + 1}", "given-up"]
            committed = [client.resolve(one) is aft.Outcome.COMMITTED for one in ids]
            assert committed == [True, True, False, False]


def test_a_session_token_outlasts_a_restore(start: Callable[..., Daemon], place: Path) -> None:
    daemon = start("--http=127.0.0.1:0")
    Http(daemon)("PUT", "/v1/keys/cart", b"lamp")
    backup(daemon, place / "copy")
    token = Http(daemon)("PUT", "/v1/keys/cart", b"lamp, desk").headers["aft-session-token"]
    restored = Http(start("--http=127.0.0.1:0", name="copy", data=place / "copy"))
    assert restored("GET", "/v1/keys/cart", None, {"Aft-Session-Token": token}).body == b"lamp"
    assert restored("GET", restored.begin(after=[token]) + "/keys/cart").body == b"lamp"


def test_a_copy_does_not_call_a_forgotten_id_aborted(start: Callable[..., Daemon], place: Path) -> None:
    daemon = start(*FORGETFUL)
    with aft.Client(daemon.ipc, deadline=60) as client:
        forgotten = client.run(lambda txn: txn.put("k", b"1")).id
        client.put("k", b"2")
    until(lambda: re.search(r'"outcome_swept"} [1-9]', daemon.admin("/metrics")), 120)
    backup(daemon, place / "copy")
    restored = start(name="copy", data=place / "copy")
    with (
        aft.Client(restored.ipc, deadline=60) as client,
        pytest.raises(aft.AftError, match="cannot be retried"),
    ):
        client.resolve(forgotten)


def fill(daemon: Daemon) -> None:
    with aft.Client(daemon.ipc, deadline=60) as client:
        client.put_many({"doomed": b"1", "partner": b"2", "changing": b"old"})
        for number in range(100):
            client.put(f"large/{number}", os.urandom(500_000))


def interrupt(daemon: Daemon, copy: Path) -> None:
    """Kill a backup after a checkpoint. If the backup ends first, try again."""
    while not has_checkpoint(copy):
        shutil.rmtree(copy, ignore_errors=True)
        process = subprocess.Popen([BINARY, "backup", "--data-dir", daemon.data, copy])
        until(lambda: has_checkpoint(copy) or process.poll() is not None, 200)  # noqa: B023
        process.kill()
        assert process.wait() in {0, -signal.SIGKILL}


def has_checkpoint(copy: Path) -> bool:
    with contextlib.suppress(FileNotFoundError, ValueError):
        return int((copy / "unfinished").read_text().partition("/")[2]) > 0
    return False


def test_an_interrupted_backup_goes_on_and_shows_the_later_moment(
    start: Callable[..., Daemon], place: Path
) -> None:
    daemon, copy = start(*EAGER), place / "copy"
    fill(daemon)
    interrupt(daemon, copy)
    for command in (("sidecar", f"--ipc-dir={place / 'other'}", "--admin=127.0.0.1:0"), ("check",)):
        refused = run(*command, "--data-dir", str(copy))
        assert (refused.returncode, "unfinished copy" in refused.stderr) == (1, True)
    stranger = start(name="stranger", data=place / "stranger")
    assert "another store" in run("backup", "--data-dir", str(stranger.data), str(copy)).stderr

    with aft.Client(daemon.ipc, deadline=60) as client:
        client.delete_many(["doomed", "large/0"])
        client.put("changing", b"new")
    totals = backup(daemon, copy)
    assert totals["keys"] == 101
    assert totals["keys_resumed"] >= 10
    assert totals["bytes"] < 45_000_000
    assert run("check", "--data-dir", str(copy)).returncode == 0
    restored = start(name="restored", data=copy)
    assert contents(restored) == contents(daemon)
    with aft.Client(restored.ipc, deadline=60) as client, client.transaction() as txn:
        assert [txn.get(key) for key in ("partner", "doomed", "changing")] == [b"2", None, b"new"]


def test_a_reader_that_stalls_keeps_neither_requests_nor_the_end_waiting(
    start: Callable[..., Daemon], place: Path
) -> None:
    daemon = start()
    fill(daemon)
    command = [BINARY, "export", "--data-dir", str(daemon.data)]
    readers = [
        subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) for _ in range(2)
    ]
    for reader in readers:
        assert reader.stdout
        assert reader.stdout.read(10) == b"aft export"
    assert (
        "2 other commands" in run("backup", "--data-dir", str(daemon.data), str(place / "copy")).stderr
    )
    assert len(contents(daemon)) == 103
    assert daemon.terminate(60) == 0
    assert "store.not_closed" not in daemon.logged()
    for reader in readers:
        _, error = reader.communicate(timeout=60)
        assert (reader.returncode, b"ends too early" in error) == (1, True)


def test_a_backup_overwrites_nothing(start: Callable[..., Daemon], place: Path) -> None:
    daemon = start()
    with aft.Client(daemon.ipc, deadline=60) as client:
        client.put("k", b"v")
    backup(daemon, place / "copy")
    (place / "papers").mkdir()
    (place / "papers/letter").write_text("")
    for occupied in (place / "copy", place / "papers", daemon.data):
        ended = run("backup", "--data-dir", str(daemon.data), str(occupied))
        assert (ended.returncode, "name a new directory" in ended.stderr) == (1, True)
    assert (
        "there is no store" in run("backup", f"--data-dir={place / 'typo'}", str(place / "new")).stderr
    )
    assert not (place / "new").exists()
    assert (place / "copy").stat().st_mode & 0o077 == 0


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to become another user")
def test_other_users_get_no_snapshot(start: Callable[..., Daemon]) -> None:
    daemon = start()
    with aft.Client(daemon.ipc, deadline=60) as client:
        client.put("k", b"private")
    name = f"aft-store-{daemon.data.stat().st_dev}-{daemon.data.stat().st_ino}"
    code = (
        "import os, socket, sys, encodings.idna; os.setuid(int(sys.argv[2]));"
        f"s = socket.socket({int(socket.AF_UNIX)}); s.connect('\\0' + sys.argv[1]);"
        "s.shutdown(socket.SHUT_WR); print(s.makefile('rb').read())"
    )
    as_root, as_other = (
        subprocess.check_output([sys.executable, "-c", code, name, uid]) for uid in ("0", "65534")
    )
    assert b"private" in as_root
    assert b"private" not in as_other
    assert b"only the sidecar's user and root" in as_other


def test_check_finds_a_damaged_value_and_a_backup_does_not_hide_it(
    start: Callable[..., Daemon], place: Path
) -> None:
    daemon = start()
    with aft.Client(daemon.ipc, deadline=60) as client:
        for name in ("first", "victim", "third"):
            client.put(name, name.encode() * 20_000)
    sound = run("check", "--data-dir", str(daemon.data))
    assert (sound.returncode, sound.stdout.startswith("checked 3 keys")) == (0, True)
    assert daemon.terminate() == 0
    files = [path for path in daemon.data.rglob("*") if path.is_file() and path.suffix != ".jnl"]
    (file,) = (path for path in files if b"victim" * 100 in path.read_bytes())
    file.write_bytes(file.read_bytes().replace(b"victim" * 100, b"VICTIM" * 100, 1))
    for is_running in (False, True):
        if is_running:
            start()
        ended = run("check", "--json", "--data-dir", str(daemon.data))
        found = json.loads(ended.stdout)
        assert (ended.returncode, found["problems"], found["keys"]) == (3, 1, 2), found
        failed = run("backup", "--data-dir", str(daemon.data), str(place / "copy"))
        assert (failed.returncode, "damaged" in failed.stderr) == (1, True)
        assert (place / "copy/unfinished").exists()
