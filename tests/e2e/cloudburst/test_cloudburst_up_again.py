"""`aft cluster up` on a cluster with Cloudburst that is up already."""

import os
import signal
import subprocess
from pathlib import Path

import pytest

from cloudburst_cluster import PATIENCE_S, Installation
from daemon import BINARY, until
from local_cluster import column
from test_cloudburst_up import Cluster

pytestmark = pytest.mark.own_network


@pytest.fixture
def cluster(place):
    made = Cluster(place, Installation())
    yield made
    made.run(BINARY, "cluster", "down")


@pytest.mark.parametrize(("command", "afterwards"), [("drain", "drained"), ("restart", "up")])
def test_up_finishes_an_interrupted_command(cluster, command, afterwards):
    scheduler = cluster.up(2)["cloudburst"]["processes"][0]["pid"]
    # The command waits for the scheduler's answer.
    os.kill(scheduler, signal.SIGSTOP)
    # A shell lets its background jobs ignore SIGINT, and the command would inherit that.
    arguments = ["env", "--default-signal=INT", BINARY, "cluster", command, "1"]
    with subprocess.Popen(arguments, env=cluster.environment, start_new_session=True) as stopping:
        until(Path(f"/proc/{stopping.pid}/task/{stopping.pid}/children").read_text, PATIENCE_S)
        os.killpg(stopping.pid, signal.SIGINT)
    os.kill(scheduler, signal.SIGCONT)
    assert column(cluster.nodes("status"), "state")[0] == "draining"
    assert cluster.executors("status") == ["draining", "up"]
    assert cluster.executors("up") == [afterwards, "up"]


def test_another_path_of_the_same_python_is_accepted(cluster):
    python = Path(cluster.python)
    shim = cluster.place / "my shim"
    shim.write_text(f'#!/bin/sh\nexec "{python}" "$@"\n')
    shim.chmod(0o755)
    for given in (python.parent / ".." / python.parent.name / python.name, shim, python):
        cluster.python = str(given)
        cluster.up(1)
        cluster.up(1)
    assert "another Python" in cluster.refusal("up", "--cloudburst", "--python", "/bin/true")


def test_a_remedy_quotes_a_path_with_spaces(cluster):
    (cluster.place / "my python").symlink_to(Path(cluster.python).resolve())
    options = ["--cloudburst", cluster.checkout, "--python", str(cluster.place / "my python")]
    cluster.environment["PYTHONPATH"] = ""
    assert f"`'{cluster.place}/my python' -m pip install" in cluster.refusal("up", *options)
