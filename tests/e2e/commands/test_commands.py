"""The commands for people: dev, get, put, delete, scan, health, completions and man."""

from __future__ import annotations

import base64
import json
import os
import re
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeAlias

import aft
import pytest

from daemon import BINARY, Daemon, Served, run, until
from ports import free_offset, free_port

Command: TypeAlias = Callable[..., subprocess.CompletedProcess[bytes]]


@pytest.fixture
def command(start: Callable[..., Daemon]) -> Command:
    """Runs a command with the directory of a sidecar in its environment."""
    environment = {**os.environ, "AFT_IPC_DIR": str(start("--value-bytes-max", "1KiB").ipc)}

    def command(
        *arguments: str, given: bytes = b"", status: int = 0
    ) -> subprocess.CompletedProcess[bytes]:
        ended = subprocess.run(
            [BINARY, *arguments], input=given, env=environment, capture_output=True, check=False
        )
        assert ended.returncode == status, ended.stderr
        return ended

    return command


def objects(ended: subprocess.CompletedProcess[bytes]) -> list[Any]:
    return [json.loads(line) for line in ended.stdout.splitlines()]


def test_keys_are_written_read_and_deleted(command: Command, place: Path) -> None:
    assert command("put", "alice", "-10", "bob", "").stdout == b""
    assert command("get", "bob", "alice").stdout == b"\n-10\n"
    with aft.Client(place / "ipc") as client:
        assert client.run(lambda txn: txn.get("alice")).value == b"-10"
    command("delete", "alice", "never written")
    missing = command("get", "alice", status=3)
    assert (missing.stdout, b'"alice" has no value' in missing.stderr) == (b"\n", True)
    assert objects(command("get", "--json", "alice", "bob", status=3)) == [
        {"key": "alice", "value": None},
        {"key": "bob", "value": ""},
    ]


def test_any_bytes_come_back(command: Command) -> None:
    value = bytes(range(256)) * 4
    command("put", "k", given=value)
    assert command("get", "--raw", "k").stdout == value
    assert base64.b64decode(objects(command("get", "--json", "k"))[0]["value_base64"]) == value


def test_a_refused_put_writes_nothing(command: Command) -> None:
    assert b"--value-bytes-max" in command("put", "a", given=bytes(1025), status=1).stderr
    assert b'no value follows the key "b"' in command("put", "a", "1", "b", status=1).stderr
    (refused,) = objects(command("put", "--json", "a", "1", "b", "x" * 1025, status=1))
    assert refused["error"]["code"] == "INVALID"
    assert command("scan").stdout == b""


def test_an_id_takes_effect_once(command: Command) -> None:
    (first,) = objects(command("put", "--json", "--id", "order-17", "k", "first"))
    (second,) = objects(command("put", "--json", "--id", "order-17", "k", "first"))
    assert (first["repeated"], second["repeated"], bool(first["token"])) == (False, True, True)
    command("put", "k", "later")
    command("put", "--id", "order-17", "k", "first")
    assert command("get", "k").stdout == b"later\n"


def test_an_id_is_refused_for_other_changes(command: Command) -> None:
    command("put", "--id", "order-17", "k", "first")
    for verb, *words in [("put", "k", "second"), ("put", "other", "first"), ("delete", "k")]:
        (refused,) = objects(command(verb, "--json", "--id", "order-17", *words, status=1))
        assert refused["error"]["code"] == "ID_REUSED"
    assert command("scan", "--values").stdout == b"k\tfirst\n"


def test_a_value_expires(command: Command) -> None:
    command("put", "--ttl", "1h", "long", "v")
    command("put", "--ttl", "1ms", "short", "v")
    until(lambda: command("scan").stdout == b"long\n", 60)


def test_a_scan_lists_all_pages(command: Command) -> None:
    keys = [f"n/{number:04}" for number in range(2100)]
    command(
        "put", *(word for key in [*keys, "_aft.own", "_aft.results/1", "other"] for word in (key, "v"))
    )
    assert command("scan").stdout.decode().split() == ["_aft.own", *keys, "other"]
    assert command("scan", "--limit", "2").stdout == b"_aft.own\nn/0000\n"
    assert command("scan", "_aft.").stdout == b"_aft.own\n_aft.results/1\n"
    part = command("scan", "n/", "--after", "n/0009", "--limit", "1500", "--values", "--json")
    assert objects(part) == [{"key": key, "value": "v"} for key in keys[10:1510]]


def test_a_scan_does_not_let_data_control_the_terminal(command: Command) -> None:
    command("put", "ä\tb", given=b"\x1b[2J\n\xff\\")
    assert command("scan", "--values").stdout.decode() == "ä\\tb\t\\u{1b}[2J\\n\\xff\\\\\n"


@pytest.mark.parametrize("arguments", [("get", "k"), ("put", "k", "v"), ("delete", "k"), ("scan",)])
def test_a_command_waits_for_the_next_sidecar(
    start: Callable[..., Daemon], arguments: tuple[str, ...]
) -> None:
    daemon = start()
    assert run("put", "k", "v", "--ipc-dir", str(daemon.ipc)).returncode == 0
    assert daemon.terminate(60) == 0
    command = [BINARY, *arguments, "--ipc-dir", str(daemon.ipc)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE) as waiting:
        assert waiting.stderr
        assert b"trying again" in waiting.stderr.readline()
        start()
        assert waiting.wait(60) == 0


def test_a_missing_sidecar_is_named(place: Path) -> None:
    for arguments in (("get", "k"), ("put", "k", "v"), ("delete", "k"), ("scan",)):
        ended = run(*arguments, "--ipc-dir", str(place))
        assert (ended.returncode, ended.stdout) == (1, "")
        assert f"{place}/call" in ended.stderr
        assert "aft dev" in ended.stderr


def test_the_line_of_dev_points_a_shell_to_the_sidecar(place: Path) -> None:
    temporary = place / "it's here"
    temporary.mkdir()
    dev = Served(place / "log", ("dev",), {"TMPDIR": str(temporary), "AFT_IPC_DIR": ""})
    try:
        assert dev.process.stdout
        export = dev.process.stdout.readline()
        assert "memory" in dev.wait_until_ready().ready
        script = f'{export}"$0" put k v && "$0" get k'
        assert subprocess.check_output(["sh", "-c", script, BINARY], text=True) == "v\n"
        assert dev.terminate(60) == 0
    finally:
        dev.kill()
    assert "export" not in run("dev", "--print-config").stdout


def test_health_finds_a_sidecar_as_the_sidecar_finds_its_address(daemon: Daemon, place: Path) -> None:
    (place / "aft.toml").write_text(f'admin = "{daemon.admin_address}"\ntxn-timeout = "30s"\n')
    assert run("health", "--config", str(place / "aft.toml")).stdout == "ready\n"
    everywhere = daemon.admin_address.replace("127.0.0.1", "0.0.0.0")
    assert (
        run("health", "--live", AFT_ADMIN=everywhere, http_proxy="http://127.0.0.1:1").stdout == "live\n"
    )
    report = json.loads(run("health", "--json", AFT_ADMIN=everywhere).stdout)
    assert (report["ready"], report["checks"]["store"]) == (True, "ok")
    status = json.loads(run("health", "--status", AFT_ADMIN=everywhere).stdout)
    assert status["sidecar"]["ipc_dir"] == str(daemon.ipc)


def test_health_says_why_a_daemon_is_not_ready(place: Path) -> None:
    balancer = Served(place / "log", ("lb", "--port-offset", free_offset(), "--peer", "127.0.0.9"))
    try:
        admin = balancer.wait_until_ready().admin_address
        ended = run("health", "--admin", admin)
        assert (ended.returncode, ended.stdout) == (1, "not ready: no node is live\n")
        assert run("health", "--admin", admin, "--live").returncode == 0
    finally:
        balancer.kill()
    ended = run("health", "--admin", f"127.0.0.1:{free_port()}", "--json")
    assert ended.returncode == 1
    assert "no daemon answers" in json.loads(ended.stdout)["reason"]


def test_bash_completes_commands_and_options() -> None:
    def completed(*words: str) -> list[str]:
        script = run("completions", "bash").stdout
        script += f"\nCOMP_WORDS=({' '.join(words)}); COMP_CWORD={len(words) - 1}\n"
        script += f'_aft aft {words[-1]} {words[-2]}; echo "${{COMPREPLY[@]}}"'
        return subprocess.check_output(["bash"], input=script, text=True).split()

    assert completed("aft", "hea") == ["health"]
    assert completed("aft", "sidecar", "--txn-ti") == ["--txn-timeout"]
    assert completed("aft", "cluster", "part") == ["partition"]


def test_each_command_has_a_manual_page(place: Path) -> None:
    assert run("man", str(place / "man1")).returncode == 0
    commands = set(re.findall(r"^  ([a-z][a-z-]+)  ", run("--help").stdout, re.MULTILINE)) - {"help"}
    assert len(commands) > 12
    assert {f"aft-{name}.1" for name in commands} <= {path.name for path in (place / "man1").iterdir()}
    assert r"\-\-txn\-timeout" in (place / "man1/aft-sidecar.1").read_text()
    assert "cannot write manual pages" in run("man", "/dev/null/man1").stderr
