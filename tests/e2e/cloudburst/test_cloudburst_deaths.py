"""A call gets an answer and takes effect at most once, although its executor or scheduler dies."""

import os
import signal
import time

import pytest

from cloudburst_cluster import (
    PATIENCE_S,
    Installation,
    checkout,
    dump,
    error_of,
    gate,
    messages,
    running,
    runs,
)
from cloudburst_stores import only_anna
from daemon import until


@pytest.fixture(params=["master", "checkout"])
def cloudburst(request):
    installation = checkout() if request.param == "checkout" else Installation()
    of_sidecars = ["--anna-isolation"] if request.param in ("isolation", "zeromq") else []
    options = (
        "--deadline",
        str(PATIENCE_S),
        "--transport",
        "zeromq" if request.param == "zeromq" else "call",
    )
    with running(installation, *options, of_sidecars=of_sidecars) as started:
        yield started


in_all_setups = pytest.mark.parametrize(
    "cloudburst", ["master", "isolation", "zeromq", "checkout"], indirect=True
)


def process_of(cloudburst, dag, letter):
    results = [cloudburst.run(dag.call({}))]
    while results[0]["name"] != letter:
        results += results.pop(0)["inputs"]
    return results[0]["process"]


def wait_at_gate(place):
    until(lambda: runs(place / "arrived"), PATIENCE_S)


@pytest.mark.parametrize(
    ("links", "lost"), [("ab", "b"), ("ab", "a"), ("ad bd cd", "a")], ids=["sink", "source", "branch"]
)
def test_the_calls_of_a_dead_executor_run_elsewhere(cloudburst, prefix, tmp_path, links, lost):
    dag = cloudburst.dag(links)
    process = process_of(cloudburst, dag, lost)
    futures = [cloudburst.submit(dag.call({lost: [["count", prefix + "0"], *gate(tmp_path)]}))]
    wait_at_gate(tmp_path)
    futures += [cloudburst.single([["count", prefix + digit]]) for digit in "12"]
    cloudburst.kill_executor(process)
    (tmp_path / "open").touch()
    futures.append(cloudburst.submit(dag.call({lost: [["count", prefix + "3"]]})))
    for number, future in enumerate(futures):
        assert isinstance(result := cloudburst.result(future), dict), result
        assert cloudburst.result(f"{prefix}{number}") == 1


def test_no_call_is_lost_on_an_executor_that_died_before_its_first_report(prefix):
    with running(Installation(), "--deadline", str(PATIENCE_S)) as cloudburst:
        # The new scheduler of the stand-in knows both executors, as if another scheduler had named them.
        with cloudburst.without_executor(cloudburst.scheduler().pid):
            cloudburst.kill_executor(cloudburst.executors()[0].pid)
        futures = [cloudburst.single([["count", prefix + digit]]) for digit in "0123"]
        for number, future in enumerate(futures):
            assert isinstance(result := cloudburst.result(future), dict), result
            assert cloudburst.result(f"{prefix}{number}") == 1


def test_calls_run_on_an_executor_that_does_not_know_the_scheduler(prefix):
    with running(Installation(), executors=1, scheduler_at="127.0.0.254") as cloudburst:
        assert isinstance(cloudburst.result(cloudburst.single([["count", prefix]])), dict)
        assert cloudburst.result(prefix) == 1
        assert "is dead" not in cloudburst.logs("scheduler")


@pytest.mark.parametrize("adder", "ab")
def test_a_retry_does_not_take_its_own_member_for_old(cloudburst, prefix, tmp_path, adder):
    voters = prefix + "voters"
    cloudburst.result(cloudburst.single([["put", voters, {0}]]))
    steps = {"a": [["get", voters]], "b": []}
    steps[adder].append(["put", voters, {0, 1}])
    steps["b"] += [["get", voters], *gate(tmp_path)]
    future = cloudburst.submit(cloudburst.dag("ab").call(steps))
    wait_at_gate(tmp_path)
    cloudburst.kill_executor(int((tmp_path / "arrived").read_text()))
    (tmp_path / "open").touch()
    result = cloudburst.result(future)
    assert (result["inputs"][0]["read"][voters], sorted(result["read"][voters])) == ([0], [0, 1])


def test_a_call_does_not_pin_the_functions_of_a_deleted_dag(cloudburst, tmp_path):
    dag = cloudburst.dag("a")
    future = cloudburst.submit(dag.call({"a": gate(tmp_path)}))
    wait_at_gate(tmp_path)
    cloudburst.delete(dag)
    cloudburst.kill_executor(int((tmp_path / "arrived").read_text()))
    (tmp_path / "open").touch()
    assert "was deleted" in error_of(cloudburst.result(future))
    assert "again, because it has no executor" not in cloudburst.logs("scheduler")


def test_a_call_does_not_pin_a_function_that_went_with_another_dag(tmp_path):
    with running(Installation(), "--deadline", "5") as cloudburst:
        dag = cloudburst.dag("a")
        process = process_of(cloudburst, dag, "a")
        future = cloudburst.submit(dag.call({"a": gate(tmp_path)}))
        wait_at_gate(tmp_path)
        cloudburst.delete(cloudburst.twin(dag))
        cloudburst.kill_executor(process)
        (tmp_path / "open").touch()
        cloudburst.result(future)
        assert "another DAG uses the deleted function" in cloudburst.logs("scheduler")
        assert "again, because it has no executor" not in cloudburst.logs("scheduler")


@only_anna
def test_a_direct_call_that_may_have_committed_does_not_run_again(cloudburst, prefix, tmp_path):
    dag = cloudburst.dag("a")
    process = process_of(cloudburst, dag, "a")
    cloudburst.submit_directly(dag.call({"a": [["count", prefix], *gate(tmp_path)]}))
    wait_at_gate(tmp_path)
    # Without the committer, nothing can say how far the call has come.
    committer = cloudburst.committer_of(process)
    os.kill(committer, signal.SIGSTOP)
    cloudburst.kill_executor(process)
    os.kill(committer, signal.SIGKILL)
    assert "may have taken effect" in error_of(cloudburst.response())
    assert runs(tmp_path / "arrived") == 1


def test_a_direct_call_runs_again_if_the_committer_says_that_it_has_not_committed(
    cloudburst, prefix, tmp_path
):
    dag = cloudburst.dag("a")
    process = process_of(cloudburst, dag, "a")
    cloudburst.submit_directly(dag.call({"a": [["count", prefix], *gate(tmp_path)]}))
    wait_at_gate(tmp_path)
    cloudburst.kill_executor(process)
    (tmp_path / "open").touch()
    assert cloudburst.response()["process"] != process
    assert (cloudburst.result(prefix), runs(tmp_path / "arrived")) == (1, 2)


@in_all_setups
@pytest.mark.parametrize("is_forgotten", [False, True], ids=["same scheduler", "new scheduler"])
def test_an_executor_that_only_seemed_dead_commits_nothing(cloudburst, prefix, tmp_path, is_forgotten):
    dag = cloudburst.dag("a")
    process = process_of(cloudburst, dag, "a")
    future = cloudburst.submit(dag.call({"a": [*gate(tmp_path), ["count", prefix]]}))
    wait_at_gate(tmp_path)
    # Like a dead machine, a stopped process closes no connection.
    os.kill(process, signal.SIGSTOP)
    (tmp_path / "open").touch()
    result = cloudburst.result(future)
    if is_forgotten:
        cloudburst.restart_scheduler()
    os.kill(process, signal.SIGCONT)
    until(lambda: "gives no answer" in cloudburst.logs(), PATIENCE_S)
    assert (cloudburst.result(prefix), cloudburst.result(future)) == (1, result)


@in_all_setups
def test_a_commit_whose_executor_dies_is_not_repeated(cloudburst, prefix, tmp_path):
    dag = cloudburst.dag("a")
    process = process_of(cloudburst, dag, "a")
    cloudburst.submit_directly(dag.call({"a": [["count", prefix], *gate(tmp_path)]}))
    wait_at_gate(tmp_path)
    # The call commits, and its response then waits for the scheduler.
    cloudburst.scheduler().send_signal(signal.SIGSTOP)
    (tmp_path / "open").touch()
    cloudburst.stored(prefix)
    cloudburst.kill_executor(process)
    cloudburst.scheduler().send_signal(signal.SIGCONT)
    assert cloudburst.response()["process"] == process
    assert (cloudburst.result(prefix), runs(tmp_path / "arrived")) == (1, 1)


def test_a_call_gets_an_error_if_no_executor_is_left(tmp_path):
    with running(Installation(), "--deadline", "1", executors=1) as cloudburst:
        dag = cloudburst.dag("a")
        future = cloudburst.submit(dag.call({"a": gate(tmp_path)}))
        wait_at_gate(tmp_path)
        cloudburst.kill_executor(cloudburst.executors()[0].pid)
        assert "no living executor" in error_of(cloudburst.result(future))
        assert "may have" not in error_of(cloudburst.run(dag.call({})))


@pytest.mark.parametrize("links", ["a", "ab"])
def test_a_call_that_ends_its_executors_gives_up(tmp_path, links):
    with running(Installation(), "--deadline", str(PATIENCE_S), executors=4) as cloudburst:
        future = cloudburst.submit(cloudburst.dag(links).call({"a": gate(tmp_path)}))
        for deaths in range(3):
            until(lambda deaths=deaths: runs(tmp_path / "arrived") > deaths, PATIENCE_S)
            cloudburst.kill_executor(int((tmp_path / "arrived").read_text().split()[-1]))
        assert "has died" in error_of(cloudburst.result(future))


@pytest.mark.parametrize("links", ["a", "ab"])
def test_a_call_in_the_queue_of_dying_executors_does_not_give_up(tmp_path, links):
    with running(Installation(), "--deadline", str(PATIENCE_S), executors=len(links)) as cloudburst:
        dag = cloudburst.dag(links)
        # Only one of these calls runs at each death.
        futures = [cloudburst.submit(dag.call({"a": gate(tmp_path)})) for _ in range(4)]
        for deaths in range(3):
            until(lambda deaths=deaths: runs(tmp_path / "arrived") > deaths, PATIENCE_S)
            # The longest pause before a try. Afterwards all calls are in the queue.
            time.sleep(3 if deaths else 0)
            with cloudburst.without_executor(int((tmp_path / "arrived").read_text().split()[-1])):
                pass
        (tmp_path / "open").touch()
        errors = [result for result in map(cloudburst.result, futures) if not isinstance(result, dict)]
        assert len(errors) <= 1, errors


def test_a_restarted_scheduler_takes_its_dags_again(cloudburst, prefix, tmp_path):
    dag = cloudburst.dag("ab")
    order = dag.call({"a": [["count", prefix]]}, client_id="order")
    result = cloudburst.run(order)
    future = cloudburst.submit(dag.call({"b": [["count", prefix], *gate(tmp_path)]}))
    wait_at_gate(tmp_path)
    cloudburst.restart_scheduler()
    (tmp_path / "open").touch()
    assert cloudburst.result(future)["name"] == "b"
    until(lambda: cloudburst.register_again(dag), PATIENCE_S)
    assert (cloudburst.run(order), cloudburst.result(prefix)) == (result, 2)


def test_a_retry_from_before_a_restart_runs_no_new_code(prefix, tmp_path):
    with running(Installation(), of_sidecars=["--anna-isolation"]) as cloudburst:
        dag = cloudburst.dag("a")
        cloudburst.nodes[0].client.put(prefix, dump(1).SerializeToString())
        future = cloudburst.submit(dag.call({"a": [["count", prefix], *gate(tmp_path)]}))
        wait_at_gate(tmp_path)
        cloudburst.restart_scheduler()
        cloudburst.nodes[0].client.put(prefix, dump(5).SerializeToString())
        code = cloudburst.store.lww(f"funcs/{dag.name}a").value
        assert cloudburst.register(messages().Function(name=dag.name + "a", body=code))
        until(lambda: cloudburst.register_again(dag), PATIENCE_S)
        (tmp_path / "open").touch()
        assert "registered again" in error_of(cloudburst.result(future))
        assert cloudburst.result(prefix) == 5


def test_code_that_executors_will_not_load_gets_a_warning(cloudburst):
    dag = cloudburst.dag("a")
    code = cloudburst.store.lww(f"funcs/{dag.name}a").value
    assert cloudburst.register(messages().Function(name=dag.name + "a", body=code))
    assert "keep the earlier code" in cloudburst.logs("scheduler")
