"""An executor counts as ready only while it can take calls."""

import subprocess
from pathlib import Path

import pytest

from cloudburst_cluster import PATIENCE_S, Installation, gate, running, runs
from daemon import until


@pytest.fixture
def cloudburst():
    with running(Installation(), executors=1) as started:
        yield started


def test_wait_names_a_dead_executor_and_returns_when_it_has_restarted(cloudburst):
    [executor] = cloudburst.executors()
    name = f"{cloudburst.nodes[0].name}:0"

    def is_named():
        ended = cloudburst.operate("wait", name, "--timeout=1.5")
        return ended.returncode == 1 and name in ended.stderr

    with cloudburst.without_executor(executor.pid):
        until(is_named, PATIENCE_S)
    assert cloudburst.operate("wait", name).returncode == 0


def test_a_second_executor_with_the_same_thread_id_disturbs_no_call(cloudburst, prefix, tmp_path):
    future = cloudburst.single([["count", prefix], *gate(tmp_path)])
    until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
    [executor] = cloudburst.executors()
    home = Path(f"/proc/{executor.pid}/cwd").readlink()
    how = {"cwd": home, "env": cloudburst.environment, "timeout": PATIENCE_S}
    second = subprocess.run(executor.args, capture_output=True, text=True, check=False, **how)
    assert (second.returncode, f"{cloudburst.nodes[0].name}:0" in second.stderr) == (1, True)
    (tmp_path / "open").touch()
    assert isinstance(result := cloudburst.result(future), dict), result
    assert (cloudburst.result(prefix), runs(tmp_path / "arrived")) == (1, 1)
