"""Calls leave an executor that is slow or cannot serve them, and their answers stay true."""

import contextlib
import signal

import pytest

from cloudburst_cluster import (
    PATIENCE_S,
    Installation,
    Reference,
    at_gate,
    error_of,
    gate,
    running,
    runs,
)
from daemon import until


def started(deadline_s=PATIENCE_S, **how):
    return running(Installation(), "--deadline", str(deadline_s), **how)


def occupy(cloudburst, place, *steps):
    """Let a slow function run, which by default waits for the file `open`."""
    place.mkdir()
    note, wait = gate(place)
    cloudburst.single([note, *(steps or [wait])])
    until(lambda: runs(place / "arrived"), PATIENCE_S)


def assert_all_succeed(cloudburst, futures):
    assert [result for result in map(cloudburst.result, futures) if not isinstance(result, dict)] == []


@contextlib.contextmanager
def paused(node):
    node.daemon.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        node.daemon.process.send_signal(signal.SIGCONT)


def test_a_function_that_holds_the_interpreter_delays_only_its_own_call(prefix, tmp_path):
    keys = [f"{prefix}{number}" for number in range(6)]
    count = [[["count", key], ["note", str(tmp_path / "runs")]] for key in keys]
    with started() as cloudburst:
        dag, chain = cloudburst.dag("a"), cloudburst.dag("ab")
        occupy(cloudburst, tmp_path / "slow", ["hold the interpreter", 10 * PATIENCE_S])
        continuation = {"name": dag.name, "call": dag.call({"a": count[4]})}
        futures = [
            cloudburst.single(count[0]),
            cloudburst.submit(chain.call({"a": count[1], "b": count[2]})),
            cloudburst.submit(dag.call({"a": count[3]}, continuation=continuation)),
        ]
        assert isinstance(cloudburst.run_directly(dag.call({"a": count[5]})), dict)
        assert_all_succeed(cloudburst, futures)
        assert [cloudburst.result(key) for key in keys] == [1] * len(keys)
        assert (runs(tmp_path / "slow/arrived"), runs(tmp_path / "runs")) == (1, len(keys))
        assert "is retried" not in cloudburst.logs("scheduler")


def test_a_dag_is_registered_while_all_executors_are_busy_and_runs_on_the_first_free_one(
    prefix, tmp_path
):
    with started() as cloudburst:
        for name in ("first", "second"):
            occupy(cloudburst, tmp_path / name)
        future = cloudburst.submit(cloudburst.dag("ab bc").call({"a": [["count", prefix]]}))
        later = [cloudburst.single([], Reference(future)) for _ in range(2)]
        (tmp_path / "first/open").touch()
        assert_all_succeed(cloudburst, [future, *later])
        assert cloudburst.result(prefix) == 1


def test_a_branch_moves_away_from_the_sibling_that_polls_for_it(prefix, tmp_path):
    with started(of_executors=["--outside-prefix", prefix]) as cloudburst:
        dag = cloudburst.dag("ab ac bd cd")
        occupy(cloudburst, tmp_path / "slow")
        steps = {
            "b": [["note", str(tmp_path / "polls")], ["poll member", prefix, "ready"]],
            "c": [["put", prefix, {"ready"}]],
        }
        future = cloudburst.submit(dag.call(steps))
        until(lambda: runs(tmp_path / "polls"), PATIENCE_S)
        (tmp_path / "slow/open").touch()
        assert_all_succeed(cloudburst, [future])


@pytest.mark.parametrize("of_sidecars", [(), ("--anna-isolation",)], ids=["no levels", "isolation"])
def test_calls_leave_the_executor_of_a_paused_sidecar(of_sidecars, prefix, tmp_path):
    keys = [f"{prefix}{number}" for number in range(4)]
    with started(of_sidecars=of_sidecars) as cloudburst:
        dag, (node, other) = cloudburst.dag("a"), cloudburst.nodes
        with paused(node):
            for key in keys:
                cloudburst.submit_directly(dag.call({"a": [["count", key]]}))
            assert {cloudburst.response()["ip"] for _ in keys} == {other.name}
            assert cloudburst.operate("wait", f"{node.name}:0", "--timeout=1").returncode == 1
        futures = [cloudburst.single(gate(tmp_path)) for _ in range(2)]
        with at_gate(tmp_path, calls=2):
            pass
        assert_all_succeed(cloudburst, futures)
        assert [cloudburst.result(key) for key in keys] == [1] * len(keys)
        assert not cloudburst.has_response()


def test_while_the_only_sidecar_is_paused_a_direct_call_fails_and_a_future_waits(prefix, tmp_path):
    with started(deadline_s=1, executors=1) as cloudburst:
        call = cloudburst.dag("a").call({"a": [["count", prefix]]})
        # Only a running sidecar can store a call, which then waits for the executor.
        occupy(cloudburst, tmp_path / "slow")
        future = cloudburst.submit(call)
        with paused(cloudburst.nodes[0]):
            error = error_of(cloudburst.run_directly(call))
        (tmp_path / "slow/open").touch()
        assert "gave up after" in error
        assert "taken effect" not in error
        assert_all_succeed(cloudburst, [future])
        assert cloudburst.result(prefix) == 1
