"""An executor runs its next call during a commit, and no fault then costs a call its one effect."""

import contextlib
import signal

import pytest

from cloudburst_cluster import PATIENCE_S, Installation, at_gate, gate, running, runs
from daemon import until

SETUPS = {
    "no levels": ((), ()),
    "isolation": ((), ("--anna-isolation",)),
    "zeromq": (("--transport", "zeromq"), ()),
}


def started(setup):
    options, of_sidecars = SETUPS[setup]
    options = ("--deadline", str(PATIENCE_S), *options)
    return running(Installation(), *options, of_sidecars=of_sidecars, executors=1)


@contextlib.contextmanager
def slow_commit(cloudburst, place):
    """Open the gate of a function, and let Anna take its commit only after the block."""
    with at_gate(place):
        cloudburst.server.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        cloudburst.server.process.send_signal(signal.SIGCONT)


def submit_next(cloudburst, dag, place, *steps):
    """Store a call behind the one at the gate. A slow commit would hold its record up."""
    until(lambda: runs(place / "arrived"), PATIENCE_S)
    cloudburst.submit(dag.call({"a": [["note", str(place / "next")], *steps]}))


def submit(cloudburst, dag, kind, steps):
    """Make a call of this kind, and give a function that waits for its answer."""
    if kind == "direct":
        cloudburst.submit_directly(dag.call({"a": steps}))
        return cloudburst.response
    future = cloudburst.single(steps) if kind == "single" else cloudburst.submit(dag.call({"a": steps}))
    return lambda: cloudburst.result(future)


def test_queued_increments_lose_no_update(prefix, tmp_path):
    with started("isolation") as cloudburst:
        dag, name = cloudburst.dag("a"), cloudburst.function()
        count = [["note", str(tmp_path / "runs")], ["count", prefix]]
        futures = [cloudburst.submit(dag.call({"a": gate(tmp_path)}))]
        with at_gate(tmp_path):
            for _ in range(20):
                futures += [
                    cloudburst.submit(dag.call({"a": count})),
                    cloudburst.single(count, name=name),
                ]
        assert all(isinstance(cloudburst.result(future), dict) for future in futures)
        assert cloudburst.result(prefix) == 40
        assert runs(tmp_path / "runs") <= 2 * 40


@pytest.mark.parametrize("fault", ["crash", "global lock"])
@pytest.mark.parametrize(
    ("setup", "kind"), [("isolation", "direct"), ("zeromq", "future"), ("no levels", "single")]
)
def test_the_next_function_does_not_cost_a_call_its_answer(setup, kind, fault, prefix, tmp_path):
    with started(setup) as cloudburst:
        dag, [executor] = cloudburst.dag("a"), cloudburst.executors()
        large = "x" * 5000
        answer = submit(cloudburst, dag, kind, [["count", prefix], *gate(tmp_path), ["return", large]])
        submit_next(cloudburst, dag, tmp_path, ["hold the interpreter", 10 * PATIENCE_S])
        with slow_commit(cloudburst, tmp_path):
            until(lambda: runs(tmp_path / "next"), PATIENCE_S)
            if fault == "crash":
                cloudburst.kill_executor(executor.pid)
                executor.wait()
            assert not cloudburst.has_response()
        assert answer() == large
        assert (cloudburst.result(prefix), runs(tmp_path / "arrived")) == (1, 1)
        assert not cloudburst.has_response()


@pytest.mark.parametrize(("setup", "kind"), [("isolation", "direct"), ("no levels", "future")])
def test_a_call_whose_sidecar_dies_in_the_commit_takes_effect_once(setup, kind, prefix, tmp_path):
    with started(setup) as cloudburst:
        dag = cloudburst.dag("a")
        answer = submit(cloudburst, dag, kind, [["count", prefix], *gate(tmp_path), ["get", prefix]])
        submit_next(cloudburst, dag, tmp_path)
        with slow_commit(cloudburst, tmp_path):
            until(lambda: runs(tmp_path / "next"), PATIENCE_S)
            cloudburst.nodes[0].daemon.kill()
        cloudburst.nodes[0].restart()
        assert answer()["read"] == {prefix: 1}
        assert cloudburst.result(prefix) == 1


def test_a_slow_commit_holds_up_no_call_without_its_keys(prefix, tmp_path):
    with started("isolation") as cloudburst:
        dag = cloudburst.dag("a")
        future = cloudburst.submit(dag.call({"a": [["count", prefix], *gate(tmp_path)]}))
        with slow_commit(cloudburst, tmp_path):
            for number in range(3):
                assert cloudburst.run_directly(dag.call({"a": [["return", number]]})) == number
        cloudburst.result(future)
        assert cloudburst.run_directly(dag.call({"a": [["get", prefix]]}))["read"] == {prefix: 1}


def test_a_call_sees_the_answered_commit_of_another_node_before_its_gossip(prefix):
    with running(Installation(), of_sidecars=["--gossip-interval", "10s"], can_place=True) as cloudburst:
        writer, other = cloudburst.dag("a", on={"a": 0}), prefix + "other"
        reader = cloudburst.dag("da db ac bc", on={"a": 1, "b": 1})
        cloudburst.put_object(other, 0)
        # Each branch has begun its reads before it needs the commit.
        read = [["get", other], ["get", prefix]]
        for count in range(1, 7):
            run = cloudburst.run if count % 2 else cloudburst.run_directly
            run(writer.call({"a": [["count", prefix]]}))
            branches = cloudburst.run_directly(reader.call({"a": read, "b": read}))["inputs"]
            assert [branch["read"][prefix] for branch in branches] == [count] * 2
