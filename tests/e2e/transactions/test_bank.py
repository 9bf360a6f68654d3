"""The bank example: it shows no faults with aft, and it finds faults where there are some."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from daemon import BINARY, Daemon, until

BANK = Path(__file__).parents[3] / "python/examples/bank.py"
FAULTS = ("fractured reads", "transfers logged twice", "transfers lost", "accounts wrong at the end")


def run(daemon: Daemon, *arguments: str) -> tuple[int, dict[str, tuple[int, int]]]:
    """The exit status, and for each kind of fault its number with and without aft."""
    done = subprocess.run(
        [sys.executable, str(BANK), *arguments],
        env={**os.environ, "AFT_IPC_DIR": str(daemon.ipc)},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert "Traceback" not in done.stderr, done.stderr
    assert "/60 transfers" in done.stderr, "the example shows its progress"
    rows = {line[:34].strip(): line[34:].split() for line in done.stdout.splitlines()}
    assert int(rows["functions started"][0]) > 60
    assert int(rows["pairs read"][0]) > 50
    return done.returncode, {name: (int(rows[name][0]), int(rows[name][1])) for name in FAULTS}


def test_nothing_is_done_by_half_or_twice(start: Callable[..., Daemon]) -> None:
    status, faults = run(start(), "--transfers", "60")
    assert status == 0
    assert {name: with_ for name, (with_, _) in faults.items()} == dict.fromkeys(FAULTS, 0)
    assert faults["fractured reads"][1] > 0, "the example finds fractured reads without aft"
    assert faults["accounts wrong at the end"][1] > 0


def test_the_bank_needs_no_daemon(place: Path) -> None:
    variables = os.environ | {"AFT_IPC_DIR": "", "AFT_BIN": str(BINARY)}
    command = [sys.executable, str(BANK), "--transfers", "8"]
    subprocess.run(command, cwd=place, env=variables, timeout=120, check=True)
    assert (place / "bank-data").is_dir()


def test_it_notices_when_reads_are_not_atomic(start: Callable[..., Daemon]) -> None:
    daemon = start("--consistency", "lww", "--storage", "memory")

    def is_noticed() -> bool:
        status, faults = run(daemon, "--transfers", "60", "--kill-share", "0.1")
        assert (status != 0) == any(with_ for with_, _ in faults.values())
        return status != 0

    until(is_noticed, 60)
