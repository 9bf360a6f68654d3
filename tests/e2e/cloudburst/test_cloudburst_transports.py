"""Both ways from an executor to its sidecar notice the sidecar's death, and find its successor."""

import os

import pytest

from cloudburst_cluster import PATIENCE_S, Installation, at_gate, gate, running, runs
from daemon import until


@pytest.fixture(scope="module", params=["call", "zeromq"])
def cloudburst(request):
    options = "--deadline", str(PATIENCE_S), "--transport", request.param
    with running(Installation(), *options, executors=1) as started:
        yield started


def test_a_request_ends_with_its_sidecar_and_does_not_reach_the_next_one(cloudburst, prefix, tmp_path):
    node = cloudburst.nodes[0]
    # So large a value does not wait in the executor.
    put = [["note", str(tmp_path / "putting")], ["put", prefix + "large", "x" * (2 << 20)]]
    future = cloudburst.single([["end at", prefix, "over"], *gate(tmp_path), *put])
    with at_gate(tmp_path):
        cloudburst.put_object(prefix, "over")
        node.daemon.pause()
    until(lambda: runs(tmp_path / "putting"), PATIENCE_S)
    node.restart()
    assert cloudburst.result(future) == "ended"
    assert cloudburst.store.lww(prefix + "large") is None


def test_a_restart_between_two_calls_repeats_no_function(cloudburst, prefix, tmp_path):
    steps = [["note", str(tmp_path / "runs")], ["count", prefix]]
    cloudburst.result(cloudburst.single(steps))
    cloudburst.nodes[0].restart()
    cloudburst.wait_until_ready()
    cloudburst.result(cloudburst.single(steps))
    assert (cloudburst.result(prefix), runs(tmp_path / "runs")) == (2, 2)


def test_a_function_that_polls_a_key_learns_of_the_death(cloudburst, prefix, tmp_path):
    future = cloudburst.single([["get", prefix], ["note", str(tmp_path / "runs")], ["poll", prefix]])
    until(lambda: runs(tmp_path / "runs"), PATIENCE_S)
    cloudburst.nodes[0].restart()
    until(lambda: runs(tmp_path / "runs") > 1, PATIENCE_S)
    cloudburst.put_object(prefix, 1)
    assert cloudburst.result(future)["read"] == {prefix: 1}


def test_killed_executors_leave_no_growing_number_of_sockets(cloudburst):
    ipc = cloudburst.nodes[0].daemon.ipc
    cloudburst.result(cloudburst.single([]))
    before = set(ipc.iterdir())
    for path in before:
        # A new socket may belong to a process that is about to listen.
        os.utime(path, (0, 0))
    with cloudburst.without_executor(cloudburst.executors()[0].pid):
        pass
    cloudburst.result(cloudburst.single([]))
    until(lambda: len(list(ipc.iterdir())) <= len(before))
