"""The Python examples of the last release run with today's client and sidecar."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

import releases
from daemon import BINARY
from dag_workers import Worker, environment
from ports import free_offset


@pytest.fixture
def examples(place):
    return releases.extract(releases.LAST, place / "release", "python/examples") / "python/examples"


def printed(path, *arguments, **variables):
    """Run an example in its folder, where it may create a store."""
    ended = subprocess.run(
        [sys.executable, path, *arguments],
        cwd=path.parent,
        env=os.environ | {"AFT_BIN": BINARY} | variables,
        capture_output=True,
        text=True,
        check=False,
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


@pytest.mark.parametrize(
    ("name", "says"),
    [
        ("quickstart.py", "still:   b'Ada'"),
        ("async_.py", "100 sensors are on"),
        ("retry.py", "delivery 3: already placed, 9 left"),
        ("recipes/cron_job.py", "days charged: 1"),
    ],
)
def test_an_example_runs_with_a_child(examples, name, says):
    assert says in printed(examples / name)


@pytest.mark.parametrize(
    ("name", "says"),
    [("cloudburst_style.py", "read: no value yet"), ("without_client.py", "found:     b'Ada'")],
)
def test_an_example_runs_on_a_daemon(examples, daemon, name, says):
    assert says in printed(examples / name, AFT_IPC_DIR=str(daemon.ipc))


def test_the_examples_for_a_cluster_run(examples, place):
    cluster = {"AFT_CLUSTER_DIR": str(place / "c"), "AFT_CLUSTER_OFFSET": free_offset()}
    try:
        subprocess.run([BINARY, "cluster", "up"], env=os.environ | cluster, check=True)
        assert "node 3 reads all three" in printed(examples / "chain.py", **cluster)
        assert "at try 2" in printed(examples / "fan_in.py", **cluster)
        assert "with it none" in printed(examples / "session.py", **cluster)
    finally:
        subprocess.run([BINARY, "cluster", "down"], env=os.environ | cluster, check=False)


def test_the_bank_finds_no_fault(examples, daemon):
    printed(examples / "bank.py", "--transfers", "20", AFT_IPC_DIR=str(daemon.ipc))


def test_the_dags_run(examples, daemon, monkeypatch):
    """The examples for Celery, Dask and Ray run the same DAG, and start their platforms slowly."""
    monkeypatch.setattr("dag_workers.EXAMPLES", examples / "dags")
    with Worker("shop", daemon.ipc) as worker:
        for name, *arguments in (["on_processes.py"], ["on_lambda.py"], ["on_workers.py", worker.url]):
            shown = printed(examples / "dags" / name, *arguments, **environment(daemon.ipc))
            assert "bill: 150, replayed: False\nbill: 150, replayed: True\n" in shown
