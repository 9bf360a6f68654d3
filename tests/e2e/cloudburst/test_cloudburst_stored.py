"""The application that release 0.9.0 has stored opens and runs, and none of its ids takes effect again.

`tests/fixtures/0.9.0/cloudburst` has its stores, its source and its expected values. The real Cloudburst
has written them, with a clock that was years behind, so whatever can expire has already expired.
"""

from __future__ import annotations

import contextlib
import os
import runpy
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import cloudburst_stores
import stored
from anna import Server, ours
from cloudburst_cluster import FILES, Installation, checkout
from cloudburst_machine import Deployment
from redis_server import Redis

pytestmark = [ours, cloudburst_stores.in_one_run, pytest.mark.own_network]

APPLICATION = stored.FIXTURES / "0.9.0/cloudburst"


def installation_of(kind: str) -> Installation:
    python = os.environ.get("AFT_TEST_PYTHON311", sys.executable)
    installation = checkout() if kind == "checkout" else Installation(python=python)
    needed = "{}.{}".format(*runpy.run_path(str(APPLICATION / "expected.py"))["PYTHON"])
    if f" {needed}." not in subprocess.check_output([installation.python, "-V"], text=True):
        pytest.skip(f"the stored bytecode needs Python {needed}")
    return installation


def start_store(file: Path, place: Path, cleanup: contextlib.ExitStack) -> list[str]:
    """Returns the options of the sidecar, unless the store is Anna."""
    if file.name.startswith("anna"):
        stored.unpack(file, place / "anna")
        server = Server(place / "anna", ip=stored.CLOUDBURST_IP, offset="0", routing_threads=4)
        cleanup.callback(server.kill)
        return []
    redis = Redis(place)
    shutil.copy(file, redis.place / "dump.rdb")
    cleanup.callback(redis.kill)
    return ["--storage", "redis", "--redis-url", redis.start().url]


@pytest.mark.parametrize("kind", ["stand-in", "checkout"])
@pytest.mark.parametrize("store", ["anna-2.tar.xz", "anna-3.tar.xz", "redis-2.rdb"])
def test_the_stored_application_runs_and_repeats_no_call(store: str, kind: str, place: Path) -> None:
    installation = installation_of(kind)
    with contextlib.ExitStack() as cleanup:
        other_store = start_store(APPLICATION / store, place, cleanup)
        machine = Deployment(installation, place / "machine", stored.CLOUDBURST_IP, other_store)
        if store.startswith("anna-2"):
            machine.levels = ["--anna-isolation=false"]
        cleanup.enter_context(machine.running(*stored.KEEP_OUTCOMES))
        # Only the client gets the source, so the executor has to run what the store has.
        machine.environment["PYTHONPATH"] += f"{os.pathsep}{APPLICATION}"
        machine.run([installation.python, FILES / "programs/stored_application.py"])
