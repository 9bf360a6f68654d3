"""`scripts/cluster` has the commands and the table of release 0.1.0."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import aft
import pytest

from daemon import BINARY
from ports import free_offset

SCRIPT = Path(__file__).parents[3] / "scripts/cluster"


@pytest.fixture
def script(place):
    """Run the script, and return the rows of its table."""
    variables = {
        "AFT_BIN": BINARY,
        "AFT_CLUSTER_DIR": str(place / "c"),
        "AFT_CLUSTER_OFFSET": free_offset(),
    }

    def script(*arguments, status=0):
        ended = subprocess.run(
            [SCRIPT, *arguments], env=os.environ | variables, capture_output=True, text=True, check=False
        )
        assert ended.returncode == status, ended.stderr
        return [line.split() for line in ended.stdout.splitlines() if line[:1].isdigit()]

    yield script
    script("down")


def test_a_node_is_killed_and_started(script, place):
    one, two = script("up", "2")
    with aft.Client(one[2]) as client:
        client.put("k", b"1")
    assert script("start", "1")[0][3:5] == [one[3], "1"], "a running node stays as it is"
    script("kill", "2")
    assert [row[3] for row in script("status")] == [one[3], "dead"]
    again = script("start", "2")[1]
    assert again[:3] == two[:3]
    with aft.Client(again[2]) as client:
        assert client.get("k") == b"1"
    script("down")
    assert not (place / "c").exists()


def test_mistakes_fail(script):
    script("status", status=1)
    script("up", "many", status=1)
    script("sideways", status=64)
