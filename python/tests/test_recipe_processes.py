"""The recipes that are processes keep their promises while they are paused and killed."""

from __future__ import annotations

import contextlib
import functools
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import reservations

import aft
from tests.responder import until
from tests.sidecar import BINARY

RECIPES = Path(__file__).parents[1] / "examples/recipes"

pytestmark = pytest.mark.skipif(BINARY is None, reason="the daemon is not built")


@pytest.fixture
def client(tmp_path: Path) -> Iterator[aft.Client]:
    """The recipes share the child of this client."""
    with aft.start(tmp_path, program=BINARY) as client:
        yield client


@contextlib.contextmanager
def running(store: Path, recipe: str, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    command = [sys.executable, str(RECIPES / recipe), *arguments]
    environment = {**os.environ, "AFT_BIN": str(BINARY), "STORE_URL": str(store)}
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def test_a_paused_leader_is_replaced(client: aft.Client, tmp_path: Path) -> None:
    with running(tmp_path, "leader.py", "old", "1") as old:
        old_token = int(old.stdout.readline().split()[-1])
        old.send_signal(signal.SIGSTOP)
        with running(tmp_path, "leader.py", "new", "600") as new:
            assert int(new.stdout.readline().split()[-1]) > old_token
            until(lambda: client.get("leader") == b"new")
            old.send_signal(signal.SIGCONT)
            assert old.stdout.readline() == "was replaced\n"
            assert client.get("leader") == b"new"


def test_reservations_time_out_once_while_mailers_are_killed(client: aft.Client, tmp_path: Path) -> None:
    mails = {}
    reservations.declare(client)
    client.put("stock", b"20")
    client.run(functools.partial(reservations.reserve, order="paid", seconds=900))
    client.run(functools.partial(reservations.pay, order="paid"))
    for batch in ("abcdef", "ghijkl"):
        with running(tmp_path, "reservations.py") as one, running(tmp_path, "reservations.py") as two:
            for order in batch:
                client.run(functools.partial(reservations.reserve, order=order, seconds=0.1))
            # The mailers die while the later orders time out.
            until(lambda first=batch[0]: client.get(f"order/{first}") == b"expired")
            for mailer in (one, two):
                mailer.kill()
                mails.update(line[:-1].split(" ", 1) for line in mailer.stdout if line.endswith("\n"))

    def is_done() -> bool:
        reservations.end_reservations(client, wait=0)
        reservations.send_mails(client, mails.__setitem__, wait=0)
        return not any(group.backlog or group.delayed for group in client.groups())

    until(is_done)
    expected = [f"{order} {end}" for order in "abcdefghijkl" for end in ("has expired", "is reserved")]
    assert sorted(mails.values()) == [*expected, "paid is paid", "paid is reserved"]
    assert client.get("stock") == b"19"
