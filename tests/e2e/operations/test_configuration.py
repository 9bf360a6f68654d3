"""Flags override the environment, which overrides the file and the defaults. Errors say what to do."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest

from daemon import Daemon, run

tomllib: Any = pytest.importorskip("tomllib", reason="Python 3.11 reads TOML")


def printed(*arguments: str, **environment: str) -> dict[str, object]:
    result = run("sidecar", "--print-config", *arguments, **environment)
    assert result.returncode == 0, result.stderr
    return dict(tomllib.loads(result.stdout))


def test_what_wins(place: Path) -> None:
    file = place / "aft.toml"
    file.write_text("txn-timeout = 1.0\nkeys-max = 11\ntxn-max = 12\n")
    given = ["--config", str(file), "--txn-timeout", "3"]
    settings = printed(*given, AFT_TXN_TIMEOUT="2", AFT_KEYS_MAX="22")
    assert (settings["txn-timeout"], settings["keys-max"], settings["txn-max"]) == (3.0, 22, 12)
    assert settings["ipc-dir"] == "/requests"
    assert settings["storage"] == "embedded"


def test_what_is_printed_is_a_configuration(place: Path) -> None:
    file = place / "aft.toml"
    file.write_text(run("sidecar", "--print-config", "--txn-timeout", "7").stdout)
    assert printed("--config", str(file)) == printed("--txn-timeout", "7")
    here = ("--ipc-dir", str(place / "ipc"), "--data-dir", str(place / "data"))
    assert run("sidecar", "--check-config", "--config", str(file), *here).returncode == 0


def test_an_unknown_name_is_refused_with_the_nearest(place: Path) -> None:
    file = place / "aft.toml"
    file.write_text("txn-timout = 1.0\n")
    result = run("sidecar", "--check-config", "--config", str(file))
    assert result.returncode == 64
    assert "txn-timeout" in result.stderr
    assert run("sidecar", "--txn-timout", "1").returncode != 0


def test_bad_values_are_refused(place: Path) -> None:
    for arguments in (
        ["--txn-timeout", "0"],
        ["--log", "=nonsense="],
        ["--config", str(place / "none")],
    ):
        result = run("sidecar", "--check-config", *arguments)
        assert result.returncode == 64, arguments
        assert result.stderr


def test_directories_that_cannot_be_used(place: Path) -> None:
    long = place / ("x" * 120)
    result = run("sidecar", "--ipc-dir", str(long), "--storage", "memory", "--admin", "127.0.0.1:0")
    assert result.returncode == 1
    assert "too long" in result.stderr
    foreign = place / "foreign"
    foreign.mkdir()
    (foreign / "thesis.txt").write_text("important")
    arguments = ["--ipc-dir", str(place / "ipc"), "--data-dir", str(foreign), "--admin", "127.0.0.1:0"]
    result = run("sidecar", *arguments)
    assert result.returncode == 1
    assert "not a store" in result.stderr
    assert (foreign / "thesis.txt").read_text() == "important"


def test_the_help_names_every_option_of_the_contract() -> None:
    text = run("sidecar", "--help").stdout
    options = "ipc-dir storage data-dir ip port-offset consistency txn-timeout admin config check-config"
    for option in [*options.split(), "print-config", "history"]:
        assert re.search(rf"--{option}[\s\[]", text), option


def test_help_fits_a_screen() -> None:
    assert len(run("sidecar", "-h").stdout.splitlines()) <= 40
    long = run("sidecar", "--help").stdout
    assert "--redis-wait-timeout" in long


def test_durations_and_sizes_have_units(place: Path) -> None:
    file = place / "aft.toml"
    file.write_text(
        'txn-timeout = "500ms"\nvalue-bytes-max = "1MiB"\nstorage = "redis"\npeer = ["10.0.0.1"]\n'
    )
    given = ("--config", str(file), "--ip", "10.0.0.9")
    settings = printed(*given, "--peer", "10.0.0.2,10.0.0.3", "--peer", "10.0.0.4", AFT_KEYS_MAX="7")
    assert (settings["txn-timeout"], settings["value-bytes-max"]) == ("500ms", "1MiB")
    assert settings["peer"] == ["10.0.0.2", "10.0.0.3", "10.0.0.4"], "flags win over the file"
    assert printed(*given)["peer"] == "10.0.0.1"
    refused = run("sidecar", "--print-config", "--txn-timeout", "5 parsecs")
    assert refused.returncode == 64
    assert "--txn-timeout" in refused.stderr
    assert "500ms" in refused.stderr, "the error says what would be right"


def test_an_error_in_a_file_names_the_line(place: Path) -> None:
    file = place / "aft.toml"
    file.write_text('keys-max = 9\ntxn-timeout = "soon"\n')
    refused = run("sidecar", "--check-config", "--config", str(file))
    assert refused.returncode == 64
    assert "line 2 (txn-timeout)" in refused.stderr
    assert run("sidecar", "--print-config", "--config", str(file), "--txn-timeout", "1s").returncode == 0


def test_secrets_are_not_printed(place: Path) -> None:
    file = place / "aft.toml"
    file.write_text('redis-url = "redis://user:hush@127.0.0.1"\n')
    for given in (
        run("sidecar", "--print-config", "--storage", "redis", "--config", str(file)),
        run("sidecar", "--print-config", "--storage", "redis", AFT_REDIS_URL="redis://:hush@127.0.0.1"),
    ):
        assert given.returncode == 0, given.stderr
        assert "redis-url is set" in given.stdout
        assert "hush" not in given.stdout + given.stderr


def test_a_file_with_a_password_must_be_private(place: Path) -> None:
    file = place / "aft.toml"
    file.write_text('storage = "redis"\nredis-url = "redis://user:hush@127.0.0.1:1"\n')
    file.chmod(0o644)
    sidecar = ("sidecar", "--ipc-dir", str(place / "ipc"), "--admin", "127.0.0.1:0")
    for command in (sidecar, (*sidecar, "--check-config"), ("manager",)):
        refused = run(*command, "--config", str(file))
        assert refused.returncode == 64
        assert f"chmod o-rw {file}" in refused.stderr
        assert "hush" not in refused.stderr
    file.chmod(0o640)
    checked = run(*sidecar, "--check-config", "--config", str(file))
    assert checked.returncode == 0, checked.stderr


def test_options_of_other_stores_do_no_harm() -> None:
    wrong = {"AFT_REDIS_TIMEOUT": "soon", "AFT_S3_BUCKET": "a/b", "AFT_ANNA_LANDS_WITHIN": "-1"}
    assert "redis-timeout" not in printed(**wrong)
    refused = run("sidecar", "--print-config", "--storage", "redis", **wrong)
    assert refused.returncode == 64
    assert "redis-timeout" in refused.stderr


def test_a_configuration_is_checked_beside_its_sidecar(daemon: Daemon, place: Path) -> None:
    """The check changes, locks and binds nothing."""
    here = ("--ipc-dir", str(daemon.ipc), "--data-dir", str(daemon.data))
    checked = run("sidecar", "--check-config=connect", *here)
    assert checked.returncode == 0, checked.stderr
    assert "the configuration is usable" in checked.stdout
    assert '"ready":true' in daemon.admin("/readyz")
    missing = place / "missing"
    assert (
        run(
            "sidecar", "--check-config", "--ipc-dir", str(missing), "--data-dir", str(missing)
        ).returncode
        == 0
    )
    assert not missing.exists()


def test_a_check_names_each_option_that_cannot_work(place: Path) -> None:
    foreign = place / "documents"
    foreign.mkdir()
    (foreign / "thesis.txt").write_text("important")
    wrong = {
        "--data-dir": str(foreign),
        "--ipc-dir": str(place / ("x" * 120)),
        "--ip": "203.0.113.7",
        "--history": str(foreign / "thesis.txt" / "history"),
    }
    arguments = [word for pair in wrong.items() for word in pair]
    refused = run("sidecar", "--check-config", *arguments)
    assert refused.returncode == 64
    for option in wrong:
        assert f"aft: {option}: " in refused.stderr, refused.stderr
    usable = ("--storage", "memory", "--ipc-dir", str(place / "ipc"))
    tokens = ("--http", "127.0.0.1:0", "--tokens", str(foreign / "thesis.txt"))
    assert run("sidecar", "--check-config", *usable, *tokens).stderr.startswith("aft: --tokens: /")


def test_a_check_asks_the_store_only_if_told_to(place: Path) -> None:
    given = ("--ipc-dir", str(place / "ipc"), "--storage", "redis", "--redis-url", "redis://127.0.0.1:1")
    assert run("sidecar", "--check-config", *given).returncode == 0
    refused = run("sidecar", "--check-config=connect", *given)
    assert refused.returncode == 64
    assert "--redis-url" in refused.stderr
