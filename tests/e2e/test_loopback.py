"""The means that keep tests on loopback."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from loopback import NO_NAMESPACE, SCRIPT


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
