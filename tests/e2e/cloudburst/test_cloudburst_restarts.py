"""`--restart` brings an executor back, whatever has ended it and whatever it has left behind."""

import contextlib
import os
import signal
import subprocess
from pathlib import Path

import pytest

from cloudburst_cluster import PATIENCE_S, Installation, running
from cloudburst_habits import call_of, run
from daemon import until


@pytest.fixture(scope="module")
def cloudburst():
    options = ["--deadline", str(PATIENCE_S)]
    with running(Installation(), *options, executors=1, of_executors=["--restart"]) as started:
        yield started


def is_running(pid):
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    return False


@pytest.fixture
def notes(tmp_path):
    """The file in which a function names the child that it leaves."""
    file = tmp_path / "notes"
    yield file
    if file.exists() and file.read_text() and is_running(file.read_text()):
        os.kill(int(file.read_text()), signal.SIGKILL)


@pytest.mark.parametrize(
    "how", ["beside a pool", "beside a fork in C", "beside a thread", "by exit in C"]
)
def test_an_executor_comes_back_after_it_has_died(cloudburst, notes, how):
    first = run(cloudburst, "process")
    second = run(cloudburst, "die", how, str(notes))
    assert isinstance(second, int)
    assert second != first
    assert not (notes.read_text() and is_running(notes.read_text()))


def test_an_exit_in_a_signal_handler_is_no_departure(cloudburst):
    first = run(cloudburst, "exit_on_signal")
    # An exit during the end of the call only counts as its error.
    with contextlib.suppress(ProcessLookupError):
        until(lambda: os.kill(first, signal.SIGUSR1), PATIENCE_S)
    assert run(cloudburst, "process") != first


def test_the_hangup_of_a_terminal_ends_no_executor(cloudburst):
    executor = run(cloudburst, "process")
    for pid in (executor, cloudburst.executors()[0].pid):
        os.kill(pid, signal.SIGHUP)
    assert run(cloudburst, "process") == executor


def test_a_child_keeps_the_sockets_of_its_function(cloudburst):
    assert run(cloudburst, "serve_in_child") == "served"


def test_a_first_start_that_fails_is_not_repeated(cloudburst):
    """The running executor has the same `thread_id`."""
    [home] = cloudburst.place.glob("executor*")
    command = cloudburst.executors()[0].args
    second = subprocess.run(
        command,
        cwd=home,
        env=cloudburst.environment,
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
        check=False,
    )
    assert (second.returncode, "Address already in use" in second.stderr) == (1, True)


def test_a_pool_does_not_hide_the_death_of_an_executor_that_a_script_starts(notes):
    with running(Installation(), "--deadline", str(PATIENCE_S), executors=1) as cloudburst:
        [first] = cloudburst.executors()
        future = cloudburst.submit(call_of(cloudburst, "die", "beside a pool", str(notes)))
        first.wait(PATIENCE_S)
        with cloudburst.without_executor(first.pid):
            pass
        assert cloudburst.result(future) == cloudburst.executors()[0].pid
        assert is_running(notes.read_text())
