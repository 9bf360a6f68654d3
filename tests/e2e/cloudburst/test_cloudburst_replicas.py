"""A client with the adapter reads through the scheduler, whichever replicas of Anna have a write."""

from __future__ import annotations

import contextlib
import subprocess

import pytest

from anna import ours
from cloudburst_cluster import FILES, Cloudburst, Installation

pytestmark = ours


@contextlib.contextmanager
def client_at(ip, place):
    installation = Installation()
    command = installation.command("client", str(FILES / "programs/put_and_get.py"), ip)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, env=installation.environment(place), text=True, **pipes) as process:

        def ask(line):
            print(line, file=process.stdin, flush=True)
            return process.stdout.readline().strip()

        try:
            yield ask
        finally:
            process.kill()


@pytest.mark.parametrize("clients_use_anna", [True, False], ids=["at Anna", "at the scheduler"])
def test_a_client_gets_what_it_has_put_although_the_sidecar_writes_to_one_replica(
    prefix, tmp_path, clients_use_anna
):
    with contextlib.ExitStack() as cleanup:
        cloudburst = Cloudburst(
            Installation(),
            cleanup,
            "--anna-durability",
            "any",
            replicas=2,
            clients_use_anna=clients_use_anna,
        )
        cloudburst.start()
        ask = cleanup.enter_context(client_at(cloudburst.ip, tmp_path))
        for number in range(20):
            assert ask(f"put {prefix} {number}") == "True"
            assert ask(f"get {prefix}") == str(number)
