"""An executor runs its next call during a commit, and that call cannot harm the answer."""

import contextlib
import os
import re
import signal

import pytest

from cloudburst_cluster import PATIENCE_S, Installation, gate, running, runs
from daemon import until

SETUPS = {
    "master": ((), ()),
    "isolation": ((), ("--anna-isolation",)),
    "zeromq": (("--transport", "zeromq"), ()),
}
DEPART = signal.SIGUSR1
in_all_setups = pytest.mark.parametrize("setup", SETUPS)


def started(setup, executors=1):
    options, of_sidecars = SETUPS[setup]
    options = ("--deadline", str(PATIENCE_S), *options)
    return running(Installation(), *options, of_sidecars=of_sidecars, executors=executors)


@contextlib.contextmanager
def slow_commit(cloudburst, place):
    """Open the gate of a function, and let Anna take its commit only after the block."""
    until(lambda: runs(place / "arrived"), PATIENCE_S)
    cloudburst.server.process.send_signal(signal.SIGSTOP)
    try:
        (place / "open").touch()
        yield
    finally:
        cloudburst.server.process.send_signal(signal.SIGCONT)


def submit(cloudburst, dag, kind, steps):
    """Make a call of this kind, and give a function that waits for its answer."""
    if kind == "direct":
        cloudburst.submit_directly(dag.call({"a": steps}))
        return cloudburst.response
    future = cloudburst.single(steps) if kind == "single" else cloudburst.submit(dag.call({"a": steps}))
    return lambda: cloudburst.result(future)


@in_all_setups
def test_queued_increments_read_each_other(setup, prefix, tmp_path):
    with started(setup) as cloudburst:
        dag, name = cloudburst.dag("a"), cloudburst.function()
        count = [["note", str(tmp_path / "runs")], ["count", prefix]]
        futures = [cloudburst.submit(dag.call({"a": gate(tmp_path)}))]
        until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
        for _ in range(20):
            futures += [cloudburst.submit(dag.call({"a": count})), cloudburst.single(count, name=name)]
        (tmp_path / "open").touch()
        assert all(isinstance(cloudburst.result(future), dict) for future in futures)
        assert (cloudburst.result(prefix), runs(tmp_path / "runs")) == (40, 40)


def make_copies(cloudburst, dag, keys):
    """Read keys so often that the executor keeps copies of them."""
    for _ in range(4):
        cloudburst.run_directly(dag.call({"a": [*(["get", key] for key in keys), ["compute", 0.02]]}))


def test_copies_do_not_hide_the_previous_commit(prefix, tmp_path):
    with started("master") as cloudburst:
        dag, other = cloudburst.dag("a"), prefix + "other"
        cloudburst.run(dag.call({"a": [["put", prefix, 1], ["put", other, 0]]}))
        make_copies(cloudburst, dag, [other, prefix])
        first = cloudburst.submit(dag.call({"a": [["count", prefix], *gate(tmp_path)]}))
        # The copies that could serve the first get have an old version of the counter, too.
        steps = [["get", other], ["note", str(tmp_path / "next")], ["count", prefix]]
        second = cloudburst.submit(dag.call({"a": steps}))
        with slow_commit(cloudburst, tmp_path):
            until(lambda: runs(tmp_path / "next"), PATIENCE_S)
        assert all(isinstance(cloudburst.result(future), dict) for future in (first, second))
        assert cloudburst.result(prefix) == 3


def test_queued_branches_read_a_slow_commit(prefix, tmp_path):
    with started("master") as cloudburst:
        dag, diamond = cloudburst.dag("a"), cloudburst.dag("ab ac bd cd")
        # Only the first token of a sidecar needs Anna.
        cloudburst.run(diamond.call({"a": [["put", prefix, 1]]}))
        cloudburst.submit(dag.call({"a": [["count", prefix], *gate(tmp_path)]}))
        until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
        read = [["note", str(tmp_path / "next")], ["get", prefix]]
        future = cloudburst.submit(diamond.call({"b": read, "c": read}))
        with slow_commit(cloudburst, tmp_path):
            until(lambda: runs(tmp_path / "next"), PATIENCE_S)
        assert [branch["read"] for branch in cloudburst.result(future)["inputs"]] == [{prefix: 2}] * 2


@pytest.mark.parametrize("fault", ["crash", "global lock"])
@pytest.mark.parametrize(
    ("setup", "kind"),
    [*((setup, "direct") for setup in SETUPS), ("master", "future"), ("isolation", "single")],
)
def test_the_next_function_does_not_cost_a_call_its_answer(setup, kind, fault, prefix, tmp_path):
    with started(setup) as cloudburst:
        dag, [executor] = cloudburst.dag("a"), cloudburst.executors()
        # No announcement has a response of this size.
        large = "x" * 5000
        answer = submit(cloudburst, dag, kind, [["count", prefix], *gate(tmp_path), ["return", large]])
        with slow_commit(cloudburst, tmp_path):
            steps = [["note", str(tmp_path / "next")], ["hold the interpreter", 10 * PATIENCE_S]]
            following = cloudburst.submit(dag.call({"a": steps}))
            until(lambda: runs(tmp_path / "next"), PATIENCE_S)
            if fault == "crash":
                cloudburst.kill_executor(executor.pid)
                # The scheduler has decided about both calls when it retries this one.
                until(lambda: following in cloudburst.logs("scheduler"), PATIENCE_S)
            assert not cloudburst.has_response()
        assert answer() == large
        assert (cloudburst.result(prefix), runs(tmp_path / "arrived")) == (1, 1)
        # The scheduler logs each call that it takes over, and so might answer a second time.
        assert set(re.findall(r"of the call '(.*?)'", cloudburst.logs("scheduler"))) <= {following}


@pytest.mark.parametrize("setup", ["master", "isolation"])
def test_a_slow_commit_holds_up_no_call_on_other_keys(setup, prefix, tmp_path):
    with started(setup) as cloudburst:
        dag, other = cloudburst.dag("a"), prefix + "other"
        cloudburst.run(dag.call({"a": [["put", other, "cached"]]}))
        future = cloudburst.submit(dag.call({"a": [["count", prefix], *gate(tmp_path)]}))
        with slow_commit(cloudburst, tmp_path):
            for _ in range(3):
                result = cloudburst.run_directly(dag.call({"a": [["get", other]]}))
                assert result["read"] == {other: "cached"}
        cloudburst.result(future)
        assert cloudburst.run_directly(dag.call({"a": [["get", prefix]]}))["read"] == {prefix: 1}


@pytest.mark.parametrize("links", ["a", "da dc ab cb"], ids=["alone", "branches"])
def test_a_call_reads_an_answered_commit_whose_token_is_missing(links, prefix, tmp_path):
    with running(Installation(), of_sidecars=["--gossip-interval", "2s"]) as cloudburst:
        # Executors get their functions in turn, so the reads happen on the node of the first DAG.
        first, writer, reader = cloudburst.dag("a"), cloudburst.dag("a"), cloudburst.dag(links)
        other = prefix + "other"
        # A token of the writer's node would make the reader's node ask it for all its commits.
        cloudburst.run(first.call({"a": [["put", prefix, 1], ["put", other, 0]]}))
        committer = cloudburst.committer_of(cloudburst.run(writer.call({}))["process"])
        future = cloudburst.submit(writer.call({"a": [["count", prefix], *gate(tmp_path)]}))
        with slow_commit(cloudburst, tmp_path):
            cloudburst.submit_directly(writer.call({"a": [["note", str(tmp_path / "next")]]}))
            until(lambda: runs(tmp_path / "next"), PATIENCE_S)
            os.kill(committer, signal.SIGSTOP)
        try:
            # The reader has begun its attempt before it needs the commit.
            read = [["get", other], ["get", prefix], ["note", str(tmp_path / "read")]]
            cloudburst.result(future)
            answer = cloudburst.submit(reader.call({"a": read, "c": read}))
            until(lambda: runs(tmp_path / "read"), PATIENCE_S)
        finally:
            os.kill(committer, signal.SIGCONT)
        result = cloudburst.result(answer)
        assert all(one["read"][prefix] == 2 for one in result["inputs"] or [result])


def test_copies_do_not_hide_an_answered_commit_whose_token_is_missing(prefix, tmp_path):
    with running(Installation(), of_sidecars=["--gossip-interval", "10s"]) as cloudburst:
        reader, writer, other = cloudburst.dag("a"), cloudburst.dag("a"), prefix + "other"
        cloudburst.run(reader.call({"a": [["put", prefix, 1], ["put", other, 0]]}))
        committer = cloudburst.committer_of(cloudburst.run(writer.call({}))["process"])
        make_copies(cloudburst, reader, [other, prefix])
        future = cloudburst.submit(writer.call({"a": [["count", prefix], *gate(tmp_path)]}))
        with slow_commit(cloudburst, tmp_path):
            cloudburst.submit(writer.call({"a": [["note", str(tmp_path / "next")]]}))
            until(lambda: runs(tmp_path / "next"), PATIENCE_S)
            os.kill(committer, signal.SIGSTOP)
        try:
            cloudburst.result(future)
            make_copies(cloudburst, reader, [other])
            result = cloudburst.run_directly(reader.call({"a": [["get", other], ["get", prefix]]}))
        finally:
            os.kill(committer, signal.SIGCONT)
        assert result["read"][prefix] == 2


def test_the_scheduler_answers_if_the_committer_dies_with_its_executor(prefix, tmp_path):
    with started("master") as cloudburst:
        dag, [executor] = cloudburst.dag("a"), cloudburst.executors()
        cloudburst.submit_directly(dag.call({"a": [["count", prefix], *gate(tmp_path)]}))
        with contextlib.ExitStack() as restart, slow_commit(cloudburst, tmp_path):
            cloudburst.submit(dag.call({"a": [["note", str(tmp_path / "next")]]}))
            until(lambda: runs(tmp_path / "next"), PATIENCE_S)
            os.kill(cloudburst.committer_of(executor.pid), signal.SIGKILL)
            # The start script would restart the executor after this status.
            assert executor.wait(PATIENCE_S) == 3
            restart.enter_context(cloudburst.without_executor(executor.pid))
        assert cloudburst.response()["process"] == executor.pid
        assert (cloudburst.result(prefix), runs(tmp_path / "arrived")) == (1, 1)


def test_an_executor_exits_only_after_its_commits(prefix, tmp_path):
    with started("master") as cloudburst:
        dag, [executor] = cloudburst.dag("a"), cloudburst.executors()
        steps = [["depart on signal"], ["count", prefix], *gate(tmp_path)]
        cloudburst.submit_directly(dag.call({"a": steps}))
        with slow_commit(cloudburst, tmp_path):
            assert cloudburst.run_directly(dag.call({"a": [["return", "next"]]})) == "next"
            cloudburst.kill_executor(executor.pid, DEPART)
            until(lambda: "departs" in cloudburst.logs() or executor.send_signal(DEPART), PATIENCE_S)
            assert executor.poll() is None
        assert executor.wait(PATIENCE_S) == 1
        assert cloudburst.response()["process"] == executor.pid
        assert cloudburst.result(prefix) == 1
