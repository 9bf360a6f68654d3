"""A call gets an answer and takes effect at most once, although its executor or scheduler dies."""

import os
import signal

import pytest

from cloudburst_cluster import PATIENCE_S, Installation, at_gate, error_of, gate, running, runs
from daemon import until

SETUPS = {
    "no levels": ((), ()),
    "isolation": ((), ["--anna-isolation"]),
    "zeromq": (["--transport", "zeromq"], ["--anna-isolation"]),
}
in_all_setups = pytest.mark.parametrize("cloudburst", SETUPS, indirect=True)


@pytest.fixture
def cloudburst(request):
    of_executors, of_sidecars = SETUPS[getattr(request, "param", "no levels")]
    how = {"of_executors": of_executors, "of_sidecars": of_sidecars}
    with running(Installation(), "--deadline", str(PATIENCE_S), **how) as started:
        yield started


def last_at_gate(place):
    """The process of the latest run that has reached the gate."""
    return int((place / "arrived").read_text().split()[-1])


def run_on_each_executor(cloudburst, place):
    """Return when no executor has an earlier function left."""
    place.mkdir()
    futures = [cloudburst.single(gate(place)) for _ in cloudburst.executors()]
    with at_gate(place, len(futures)):
        pass
    assert all(isinstance(cloudburst.result(future), dict) for future in futures)


@pytest.mark.parametrize(
    ("links", "lost"), [("ab", "b"), ("ab", "a"), ("ad bd cd", "a")], ids=["sink", "source", "branch"]
)
def test_the_calls_of_a_dead_executor_run_elsewhere(cloudburst, prefix, tmp_path, links, lost):
    dag = cloudburst.dag(links)
    futures = [cloudburst.submit(dag.call({lost: [["count", prefix + "0"], *gate(tmp_path)]}))]
    with at_gate(tmp_path):
        futures += [cloudburst.single([["count", prefix + digit]]) for digit in "12"]
        cloudburst.kill_executor(last_at_gate(tmp_path))
    futures.append(cloudburst.submit(dag.call({lost: [["count", prefix + "3"]]})))
    for number, future in enumerate(futures):
        assert isinstance(result := cloudburst.result(future), dict), result
        assert cloudburst.result(f"{prefix}{number}") == 1


@pytest.mark.parametrize("cloudburst", ["no levels", "isolation"], indirect=True)
@pytest.mark.parametrize("adder", "ab")
def test_a_retry_does_not_take_its_own_member_for_old(cloudburst, prefix, tmp_path, adder):
    cloudburst.put_object(prefix, {0})
    steps = {"a": [["get", prefix]], "b": []}
    steps[adder].append(["put", prefix, {0, 1}])
    steps["b"] += [["get", prefix], *gate(tmp_path)]
    future = cloudburst.submit(cloudburst.dag("ab").call(steps))
    with at_gate(tmp_path):
        cloudburst.kill_executor(last_at_gate(tmp_path))
    result = cloudburst.result(future)
    assert (result["inputs"][0]["read"][prefix], sorted(result["read"][prefix])) == ([0], [0, 1])


def test_a_retry_keeps_its_code_although_its_dag_and_its_functions_are_gone(cloudburst, tmp_path):
    dag = cloudburst.dag("ab")
    twin = cloudburst.twin(dag)
    future = cloudburst.submit(dag.call({"a": gate(tmp_path)}))
    with at_gate(tmp_path):
        cloudburst.delete(dag)
        for letter in dag.letters:
            cloudburst.function(dag.function(letter), "functions.renewed")
        cloudburst.kill_executor(last_at_gate(tmp_path))
    for result in (cloudburst.result(future), cloudburst.run(twin.call({}))):
        assert (result["name"], result["inputs"][0]["name"]) == ("b", "a")
    assert not cloudburst.accepts(dag.call({}))


@pytest.mark.parametrize("kind", ["direct", "continued"])
def test_the_death_of_the_last_functions_machine_leaves_no_doubt(cloudburst, prefix, tmp_path, kind):
    dag, after = cloudburst.dag("a"), cloudburst.dag("a")
    continuation = {"name": after.name, "call": after.call({"a": [["count", prefix + "after"]]})}
    fields = {"continuation": continuation} if kind == "continued" else {}
    cloudburst.submit_directly(dag.call({"a": [["count", prefix], *gate(tmp_path)]}, **fields))
    with at_gate(tmp_path):
        process = last_at_gate(tmp_path)
        thread = [executor.pid for executor in cloudburst.executors()].index(process)
        cloudburst.nodes[thread].daemon.kill()
        cloudburst.kill_executor(process)
    assert cloudburst.response()["process"] != process
    assert (cloudburst.result(prefix), runs(tmp_path / "arrived")) == (1, 2)
    assert kind == "direct" or cloudburst.result(prefix + "after") == 1


@in_all_setups
def test_an_executor_that_only_seemed_dead_commits_nothing(cloudburst, prefix, tmp_path):
    future = cloudburst.submit(cloudburst.dag("a").call({"a": [*gate(tmp_path), ["count", prefix]]}))
    with at_gate(tmp_path):
        process = last_at_gate(tmp_path)
        # Like a dead machine, a stopped process closes no connection.
        os.kill(process, signal.SIGSTOP)
    result = cloudburst.result(future)
    # The next scheduler knows nothing of the first run.
    cloudburst.restart_scheduler()
    os.kill(process, signal.SIGCONT)
    run_on_each_executor(cloudburst, tmp_path / "later")
    assert (cloudburst.result(prefix), cloudburst.result(future)) == (1, result)


@in_all_setups
def test_a_call_whose_executor_dies_before_the_commit_takes_effect_once(cloudburst, prefix, tmp_path):
    steps = [["count", prefix], *gate(tmp_path), ["note", str(tmp_path / "ended")]]
    cloudburst.submit_directly(cloudburst.dag("a").call({"a": steps}))
    with at_gate(tmp_path):
        # Only the scheduler orders the commit.
        cloudburst.scheduler().send_signal(signal.SIGSTOP)
    until(lambda: runs(tmp_path / "ended"), PATIENCE_S)
    cloudburst.kill_executor(last_at_gate(tmp_path))
    cloudburst.scheduler().send_signal(signal.SIGCONT)
    assert isinstance(cloudburst.response(), dict)
    assert cloudburst.result(prefix) == 1
    assert not cloudburst.has_response()


def test_without_executors_a_direct_call_fails_and_a_future_waits(prefix, tmp_path):
    with running(Installation(), "--deadline", "1", executors=1) as cloudburst:
        dag = cloudburst.dag("a")
        future = cloudburst.submit(dag.call({"a": [["count", prefix], *gate(tmp_path)]}))
        with at_gate(tmp_path), cloudburst.without_executor(cloudburst.executors()[0].pid):
            error = error_of(cloudburst.run_directly(dag.call({"a": [["count", prefix]]})))
        assert "gave up after" in error
        assert "taken effect" not in error
        assert isinstance(result := cloudburst.result(future), dict), result
        assert cloudburst.result(prefix) == 1


@pytest.mark.parametrize("links", ["a", "ab"])
def test_a_call_in_the_queue_of_dying_executors_does_not_give_up(tmp_path, links):
    with running(Installation(), "--deadline", str(PATIENCE_S), executors=1) as cloudburst:
        dag = cloudburst.dag(links)
        # Only one of these calls runs at each death.
        futures = [cloudburst.submit(dag.call({links[-1]: gate(tmp_path)})) for _ in range(4)]
        for deaths in range(3):
            until(lambda deaths=deaths: runs(tmp_path / "arrived") > deaths, PATIENCE_S)
            with cloudburst.without_executor(last_at_gate(tmp_path)):
                pass
        (tmp_path / "open").touch()
        errors = [result for result in map(cloudburst.result, futures) if not isinstance(result, dict)]
        assert len(errors) <= 1, errors


def test_a_restarted_scheduler_has_its_dags_and_repeats_no_id(cloudburst, prefix, tmp_path):
    dag = cloudburst.dag("ab")
    order = dag.call({"a": [["count", prefix]]}, client_id="order")
    result = cloudburst.run(order)
    unfinished = dag.call({"b": [["count", prefix], *gate(tmp_path)]}, client_id="unfinished")
    cloudburst.submit(unfinished)
    with at_gate(tmp_path):
        cloudburst.restart_scheduler()
    assert cloudburst.run(order) == result
    assert cloudburst.run(unfinished)["name"] == "b"
    run_on_each_executor(cloudburst, tmp_path / "later")
    assert cloudburst.result(prefix) == 2
    # A program may register its DAGs again after each restart, and check that this succeeds.
    assert [cloudburst.register_again(dag) for _ in range(2)] == [True, False]
