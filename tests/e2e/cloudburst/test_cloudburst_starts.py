"""An executor counts as ready only when it listens on its ports."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from cloudburst_cluster import PATIENCE_S, Installation, checkout, gate, running, runs
from daemon import until


@pytest.fixture(params=["master", "checkout"])
def cloudburst(request):
    installation = checkout() if request.param == "checkout" else Installation()
    with running(installation, "--deadline", str(PATIENCE_S), executors=1) as started:
        yield started


def home_of(executor):
    return Path(f"/proc/{executor.pid}/cwd").readlink()


def is_ready(cloudburst, within_s):
    executor = f"{cloudburst.nodes[0].name}:0"
    command = cloudburst.installation.command("wait", cloudburst.ip, executor, f"--timeout={within_s}")
    return subprocess.run(command, env=cloudburst.environment, check=False).returncode == 0


def stall_before_binding(home):
    """Cloudburst opens its log first, and opening a pipe blocks until the pipe has a reader."""
    log = home / "log_executor.txt"
    log.unlink(missing_ok=True)
    os.mkfifo(log)
    return log


def test_wait_does_not_return_for_a_restarted_executor_before_it_listens(cloudburst):
    [executor] = cloudburst.executors()
    home = home_of(executor)
    with cloudburst.without_executor(executor.pid):
        log = stall_before_binding(home)
    assert not is_ready(cloudburst, 3)
    with log.open():
        assert is_ready(cloudburst, PATIENCE_S)


def test_a_second_executor_with_the_same_thread_id_disturbs_no_call(cloudburst, prefix, tmp_path):
    future = cloudburst.single([["count", prefix], *gate(tmp_path)])
    until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
    [executor] = cloudburst.executors()
    shutil.copy(home_of(executor) / "conf.yml", tmp_path)
    log = stall_before_binding(tmp_path)
    with subprocess.Popen(
        executor.args, cwd=tmp_path, env=cloudburst.environment, stderr=subprocess.PIPE, text=True
    ) as second:
        # The stall leaves the second executor time for a report.
        with pytest.raises(subprocess.TimeoutExpired):
            second.wait(3)
        with log.open():
            _, said = second.communicate(timeout=PATIENCE_S)
    assert (second.returncode, "Address already in use" in said) == (1, True)
    (tmp_path / "open").touch()
    assert isinstance(result := cloudburst.result(future), dict), result
    assert (cloudburst.result(prefix), runs(tmp_path / "arrived")) == (1, 1)
