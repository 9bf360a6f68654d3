"""The means that keep tests on loopback."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from loopback import NO_NAMESPACE, SCRIPT

NOTES_ITS_NETWORK = """
import os, pathlib
def test_it(worker_id, tmp_path):
    pathlib.Path(worker_id).write_text(os.readlink("/proc/self/ns/net"))
"""


@pytest.mark.own_network
def test_a_marked_test_has_no_route_to_another_machine():
    assert Path("/proc/net/route").read_text().splitlines()[1:] == []


def test_a_command_gets_another_network_and_keeps_the_rest(place):
    script = 'id -u; pwd; ulimit -Sn; echo "$PATH $GIVEN"; readlink /proc/self/ns/net; exit 3'
    how = {
        "cwd": place,
        "env": os.environ | {"GIVEN": "a 'b'\n$c"},
        "capture_output": True,
        "text": True,
    }
    inside = subprocess.run([SCRIPT, "sh", "-c", script], check=False, **how)
    if inside.returncode == NO_NAMESPACE:
        pytest.skip(inside.stderr.strip())
    *kept, network = inside.stdout.splitlines()
    *before, outer = subprocess.run(["sh", "-c", script], check=False, **how).stdout.splitlines()
    assert (inside.returncode, kept) == (3, before)
    assert network != outer


def test_each_worker_gets_another_network(place):
    if (
        tried := subprocess.run([SCRIPT, "true"], capture_output=True, text=True, check=False)
    ).returncode:
        pytest.skip(tried.stderr.strip())
    (place / "test_networks.py").write_text(NOTES_ITS_NETWORK)
    workers = [sys.executable, SCRIPT.parent / "testing/workers", "2", SCRIPT]
    kept = {name: text for name, text in os.environ.items() if not name.startswith("PYTEST_")}
    subprocess.run(
        [*workers, "--", "--dist=each", "-p", "no:schemathesis"], cwd=place, env=kept, check=True
    )
    networks = [file.read_text() for file in place.glob("gw*")]
    assert len({*networks, os.readlink("/proc/self/ns/net")}) == 3
