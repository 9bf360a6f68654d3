"""Calls leave an executor that is slow, cannot serve them, or exits, and their answers stay true."""

import os
import signal
import subprocess
import time

import pytest

from cloudburst_cluster import (
    PATIENCE_S,
    Installation,
    Reference,
    checkout,
    error_of,
    gate,
    messages,
    running,
    runs,
)
from daemon import until

EVERYWHERE = ("--pin-everywhere",)


def started(*options, deadline_s=PATIENCE_S, **how):
    return running(Installation(), "--deadline", str(deadline_s), *options, **how)


def is_ready(cloudburst, node, within_s):
    executor = f"{node.name}:{list(cloudburst.nodes).index(node)}"
    command = cloudburst.installation.command("wait", cloudburst.ip, executor, f"--timeout={within_s}")
    return subprocess.run(command, env=cloudburst.environment, check=False).returncode == 0


def first_node_and_process(cloudburst, dag):
    """The stand-in gives a function to its first replica, unless the adapter hides that one."""
    result = cloudburst.run(dag.call({}))
    return next(node for node in cloudburst.nodes if node.name == result["ip"]), result["process"]


def occupy(cloudburst, place, steps):
    """Let a slow function run on the first replica of a DAG, and give that DAG."""
    dag = cloudburst.dag("a")
    future = cloudburst.submit(dag.call({"a": [["note", str(place / "arrived")], *steps]}))
    until(lambda: runs(place / "arrived"), PATIENCE_S)
    return dag, future


@pytest.mark.parametrize("slow", ["waits", "holds the interpreter"])
def test_a_slow_function_delays_only_its_own_call(slow, prefix, tmp_path):
    steps = (
        [["wait for", str(tmp_path / "never")]]
        if slow == "waits"
        else [["hold the interpreter", 10 * PATIENCE_S]]
    )
    with started(of_scheduler=EVERYWHERE) as cloudburst:
        chain, after = cloudburst.dag("ab"), cloudburst.dag("a")
        dag, _ = occupy(cloudburst, tmp_path, steps)
        keys = [f"{prefix}{number}" for number in range(7)]
        count = [[["count", key]] for key in keys]
        futures = [cloudburst.single(steps) for steps in count[:2]]
        futures += [cloudburst.submit(dag.call({"a": count[2]}))]
        futures += [cloudburst.submit(chain.call({"a": count[3], "b": count[4]}))]
        futures += [cloudburst.submit(dag.call({"a": count[5]}, continuation=continuation_to(after)))]
        assert isinstance(cloudburst.run_directly(dag.call({"a": count[6]})), dict)
        assert all(isinstance(cloudburst.result(future), dict) for future in futures)
        assert [cloudburst.result(key) for key in keys] == [1] * 7
        assert runs(tmp_path / "arrived") == 1
        assert "is retried" not in cloudburst.logs() + cloudburst.logs("scheduler")


@pytest.mark.parametrize("options", [(), EVERYWHERE], ids=["checkout", "checkout-everywhere"])
def test_a_registration_does_not_wait_for_a_function_that_has_just_begun(options, prefix, tmp_path):
    with running(checkout(), "--deadline", str(PATIENCE_S), of_scheduler=options) as cloudburst:
        occupy(cloudburst, tmp_path, [["wait for", str(tmp_path / "never")]])
        # Cloudburst draws an executor for each function, so it is likely to draw the slow one.
        dag = cloudburst.dag("ab bc cd de ef fg gh")
        assert isinstance(cloudburst.run(dag.call({"a": [["count", prefix]]})), dict)
        assert cloudburst.result(prefix) == 1
        assert "Pin operation" not in cloudburst.logs("scheduler")


@pytest.mark.parametrize("dependents", [0, 2])
def test_a_call_moves_to_an_executor_that_was_busy_at_the_registration(dependents, prefix, tmp_path):
    with started(of_scheduler=EVERYWHERE) as cloudburst:
        earlier = tmp_path / "earlier"
        earlier.mkdir()
        cloudburst.single(gate(earlier))
        until(lambda: runs(earlier / "arrived"), PATIENCE_S)
        until(lambda: "busy" in [one["state"] for one in cloudburst.calls()["executors"]], PATIENCE_S)
        dag, _ = occupy(cloudburst, tmp_path, [["wait for", str(tmp_path / "never")]])
        future = cloudburst.submit(dag.call({"a": [["count", prefix]]}))
        # Each executor gets a call that waits for this one, and is idle meanwhile.
        later = [cloudburst.single([], Reference(future)) for _ in range(dependents)]
        # No later call of the DAG makes the scheduler look for executors that lack its function.
        (earlier / "open").touch()
        assert all(isinstance(cloudburst.result(one), dict) for one in (future, *later))
        assert (cloudburst.result(prefix), runs(tmp_path / "arrived")) == (1, 1)


def continuation_to(dag):
    return {"name": dag.name, "call": dag.call({})}


def test_the_calls_that_have_moved_do_not_run_where_they_were_queued(prefix, tmp_path):
    with started(of_scheduler=EVERYWHERE) as cloudburst:
        dag, slow = occupy(cloudburst, tmp_path, [["wait for", str(tmp_path / "open")]])
        steps = [["note", str(tmp_path / "runs")], ["count", prefix]]
        cloudburst.run_directly(dag.call({"a": steps}))
        (tmp_path / "open").touch()
        process = cloudburst.result(slow)["process"]
        until(lambda: cloudburst.result(cloudburst.single([]))["process"] == process, PATIENCE_S)
        assert (cloudburst.result(prefix), runs(tmp_path / "runs")) == (1, 1)
        assert not cloudburst.has_response()


def test_a_call_that_has_sent_a_message_stays_behind_a_slow_function(prefix, tmp_path):
    with started(of_scheduler=EVERYWHERE) as cloudburst:
        chain = cloudburst.dag("ab")
        sent = [["note", str(tmp_path / "sent")], ["send"], ["wait for", str(tmp_path / "go")]]
        future = cloudburst.submit(chain.call({"a": sent, "b": [["count", prefix]]}))
        until(lambda: runs(tmp_path / "sent"), PATIENCE_S)
        # These come before the chain's second function, on both executors.
        for _ in range(2):
            cloudburst.single(gate(tmp_path))
        until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
        (tmp_path / "go").touch()
        time.sleep(3)
        (tmp_path / "open").touch()
        assert isinstance(cloudburst.result(future), dict)
        assert (cloudburst.result(prefix), runs(tmp_path / "sent")) == (1, 1)


@pytest.mark.parametrize("paused", ["sidecar", "committer"])
@pytest.mark.parametrize("of_sidecars", [(), ("--anna-isolation",)], ids=["no levels", "isolation"])
def test_calls_leave_an_executor_that_cannot_serve_them(paused, of_sidecars, prefix):
    with started(of_scheduler=EVERYWHERE, of_sidecars=of_sidecars) as cloudburst:
        dag = cloudburst.dag("a")
        node, process = first_node_and_process(cloudburst, dag)
        pid = node.daemon.process.pid if paused == "sidecar" else cloudburst.committer_of(process)
        os.kill(pid, signal.SIGSTOP)
        try:
            for number in range(4):
                cloudburst.submit_directly(dag.call({"a": [["count", f"{prefix}{number}"]]}))
            assert all(cloudburst.response()["process"] != process for _ in range(4))
            assert not is_ready(cloudburst, node, 1)
        finally:
            os.kill(pid, signal.SIGCONT)
        assert is_ready(cloudburst, node, PATIENCE_S)
        until(lambda: cloudburst.result(cloudburst.single([]))["process"] == process, PATIENCE_S)
        assert [cloudburst.result(f"{prefix}{number}") for number in range(4)] == [1] * 4
        assert not cloudburst.has_response()


def test_a_call_fails_without_effect_if_the_only_committer_stays_paused(prefix):
    with started(deadline_s=1, executors=1) as cloudburst:
        dag = cloudburst.dag("a")
        committer = cloudburst.committer_of(first_node_and_process(cloudburst, dag)[1])
        os.kill(committer, signal.SIGSTOP)
        try:
            error = error_of(cloudburst.run_directly(dag.call({"a": [["put", prefix, 1]]})))
        finally:
            os.kill(committer, signal.SIGCONT)
        assert "its committer does not respond" in error
        assert "taken effect" not in error
        until(lambda: "gives no answer" in cloudburst.logs(), PATIENCE_S)
        assert cloudburst.store.lww(prefix) is None


def test_the_queued_calls_of_an_unpinned_executor_run_elsewhere(prefix, tmp_path):
    with started(of_scheduler=EVERYWHERE) as cloudburst:
        dag, after = cloudburst.dag("a"), cloudburst.dag("a")
        node, process = first_node_and_process(cloudburst, dag)
        first = cloudburst.submit(dag.call({"a": gate(tmp_path)}))
        until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
        steps = [[["compute", 0.05], ["count", f"{prefix}{number}"]] for number in range(10)]
        calls = [dag.call({"a": one}, continuation=continuation_to(after)) for one in steps]
        futures = list(map(cloudburst.submit, calls))
        with cloudburst.exiting(process):
            cloudburst.unpin(f"{node.name}:{list(cloudburst.nodes).index(node)}", dag.name + "a")
            (tmp_path / "open").touch()
        assert all(isinstance(cloudburst.result(future), dict) for future in (first, *futures))
        assert [cloudburst.result(f"{prefix}{number}") for number in range(10)] == [1] * 10
        assert "has exited" in cloudburst.logs("scheduler")
        assert "is retried" not in cloudburst.logs("scheduler")


def test_a_future_gets_its_error_although_no_sidecar_runs(prefix):
    with started(deadline_s=0.5, executors=1) as cloudburst:
        dag = cloudburst.dag("a")
        for node in cloudburst.nodes:
            node.daemon.kill()
        assert "gave up" in error_of(cloudburst.run(dag.call({"a": [["count", prefix]]})))


def test_a_single_function_keeps_its_own_errors():
    with started(deadline_s=1, executors=1) as cloudburst:
        assert error_of(cloudburst.result(cloudburst.single([["raise", "no luck"]]))) == "ERROR: no luck"
        text, response = cloudburst.result(cloudburst.single([], name="unknown"))
        assert text == "ERROR: no function has the name unknown"
        assert messages().GenericResponse.FromString(response).error == 1


def test_a_call_moves_while_a_branch_polls_for_a_delayed_sibling(prefix, tmp_path, monkeypatch):
    monkeypatch.setenv("STANDIN_SPREADS", "1")
    with started(of_scheduler=EVERYWHERE, executors=4) as cloudburst:
        steps = {
            "a": [["note", str(tmp_path / "begun")], ["wait for", str(tmp_path / "go")]],
            "b": [["poll member", prefix, "ready"]],
            "c": [["put", prefix, {"ready"}]],
        }
        dag, slow = cloudburst.dag("ab ac bd cd"), cloudburst.dag("c")
        future = cloudburst.submit(dag.call(steps))
        until(lambda: runs(tmp_path / "begun"), PATIENCE_S)
        cloudburst.submit(slow.call({"c": gate(tmp_path)}))
        until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
        (tmp_path / "go").touch()
        assert isinstance(cloudburst.result(future), dict)
