"""A batch of any size drains, no call starves, and the logs tell what has happened to a call."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from cloudburst_cluster import (
    PATIENCE_S,
    Installation,
    Reference,
    at_gate,
    dump,
    error_of,
    gate,
    messages,
    running,
    runs,
)
from daemon import until

ISOLATION = ["--anna-isolation"]
#: More calls than a scheduler admits at once.
BEYOND_WINDOW = 64
#: Of a slow call on a hot key. On a busy machine, a retry may outlast the reservation of its keys.
ATTEMPTS_MAX = 6


@pytest.fixture(scope="module")
def cloudburst():
    with running(Installation(), "--deadline", str(PATIENCE_S), of_sidecars=ISOLATION) as started:
        yield started


@pytest.fixture(scope="module")
def impatient():
    with running(Installation(), "--deadline", "1", of_sidecars=ISOLATION, executors=3) as started:
        yield started


@pytest.fixture(scope="module")
def two_schedulers():
    options = "--deadline", str(PATIENCE_S)
    with running(Installation(), *options, of_sidecars=ISOLATION, schedulers=2) as started:
        yield started


def note(path):
    return ["note", str(path)]


def assert_all_succeed(cloudburst, futures):
    assert [result for result in map(cloudburst.result, futures) if not isinstance(result, dict)] == []


@pytest.mark.timed
def test_a_batch_on_one_key_commits_from_its_start(cloudburst, prefix, tmp_path):
    dag = cloudburst.dag("ab")
    # Each run of the first function waits, so that the whole batch arrives before the first conflict.
    first = [["wait for", str(tmp_path / "open")], ["count", prefix], note(tmp_path / "runs")]
    last = [["compute", 0.01], ["get", prefix], note(tmp_path / "ends")]
    futures = [cloudburst.submit(dag.call({"a": first, "b": last})) for _ in range(200)]
    (tmp_path / "open").touch()
    until(lambda: cloudburst.result(prefix) >= 10, PATIENCE_S)
    assert runs(tmp_path / "ends") < 100
    counts = [cloudburst.result(future)["read"][prefix] for future in futures]
    assert sorted(counts) == list(range(1, 201))
    assert runs(tmp_path / "runs") < 2.2 * 200


def test_the_calls_of_a_batch_may_wait_for_its_last_one(cloudburst, prefix):
    dag = cloudburst.dag("ab")
    call = dag.call({}, {"b": [Reference(prefix)]})
    futures = [cloudburst.submit(call) for _ in range(BEYOND_WINDOW)]
    cloudburst.submit(dag.call({"a": [["put", prefix, 1]]}))
    assert_all_succeed(cloudburst, futures)


def test_a_batch_on_one_key_commits_at_two_schedulers(two_schedulers, prefix, tmp_path):
    cloudburst = two_schedulers
    steps = {"a": [["count", prefix], note(tmp_path / "runs")], "b": [["compute", 0.01]]}
    call = cloudburst.dag("ab").call(steps)
    assert_all_succeed(cloudburst, [cloudburst.submit(call, number % 2) for number in range(60)])
    assert cloudburst.result(prefix) == 60
    assert runs(tmp_path / "runs") < 5 * 60


def test_a_slow_call_commits_although_another_scheduler_keeps_writing_its_key(
    two_schedulers, prefix, tmp_path
):
    cloudburst = two_schedulers
    dag = cloudburst.dag("a")
    cloudburst.put_object(prefix, 0)
    quick = dag.call({"a": [["get", prefix], ["count", prefix], ["return next", prefix]]})
    steps = [["get", prefix], *gate(tmp_path), ["compute", 0.5], ["count", prefix]]
    slow = cloudburst.submit(dag.call({"a": [*steps, ["return next", prefix]]}))
    counts = []

    def has_quick_call_seen_slow_one():
        cloudburst.submit_directly(quick, scheduler=1)
        counts.append(cloudburst.response())
        return counts[-1] > len(counts) or runs(tmp_path / "arrived") > ATTEMPTS_MAX

    with at_gate(tmp_path):
        assert not has_quick_call_seen_slow_one()
    until(has_quick_call_seen_slow_one, PATIENCE_S)
    assert 2 <= runs(tmp_path / "arrived") <= ATTEMPTS_MAX
    assert sorted([*counts, cloudburst.result(slow)]) == list(range(1, len(counts) + 2))


def test_callers_wait_at_a_full_backlog_while_retries_go_on(prefix, tmp_path):
    how = {"of_sidecars": ISOLATION, "of_scheduler": ["--backlog-calls", "3"]}
    with running(Installation(), **how) as cloudburst, ThreadPoolExecutor(1) as caller:
        name, steps = cloudburst.function(), [["count", prefix], *gate(tmp_path)]
        call = messages().FunctionCall(name=name, arguments={"values": [dump({"steps": steps})]})
        batch = caller.submit(lambda: [cloudburst.submit(call) for _ in range(12)])
        try:
            until(lambda: "new callers wait" in cloudburst.logs("scheduler"), PATIENCE_S)
            until(lambda: runs(tmp_path / "arrived") == 2, PATIENCE_S)
            was_taken = batch.done()
        finally:
            (tmp_path / "open").touch()
        assert_all_succeed(cloudburst, batch.result())
        assert (was_taken, cloudburst.result(prefix)) == (False, 12)


def test_a_slow_turn_stops_no_direct_call_of_its_dag(cloudburst, prefix, tmp_path):
    dag = cloudburst.dag("a")
    cloudburst.put_object(prefix, 0)
    in_turn = [
        ["if set", prefix, "note", str(tmp_path / "turn")],
        ["if set", prefix, "wait for", str(tmp_path / "end")],
    ]
    futures = [
        cloudburst.submit(
            dag.call({"a": [["get", prefix], *gate(tmp_path), *in_turn, ["count", prefix]]})
        )
    ]
    until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
    cloudburst.put_object(prefix, 1)
    (tmp_path / "open").touch()
    try:
        until(lambda: runs(tmp_path / "turn"), PATIENCE_S)
        futures += [cloudburst.submit(dag.call({"a": [["count", prefix]]})) for _ in range(30)]
        for number in range(5):
            assert (
                cloudburst.run_directly(
                    dag.call({"a": [["count", f"{prefix}{number}"], ["return", number]]})
                )
                == number
            )
    finally:
        (tmp_path / "end").touch()
    assert_all_succeed(cloudburst, futures)
    assert cloudburst.result(prefix) == 32


def test_a_wait_for_the_future_of_a_running_call_outlasts_the_deadline(impatient, tmp_path):
    dag = impatient.dag("a")
    first = impatient.submit(dag.call({"a": [*gate(tmp_path), ["return", 7]]}))
    between = impatient.submit(dag.call({"a": [["return", 8]]}, {"a": [Reference(first)]}))
    last = impatient.submit(dag.call({}, {"a": [Reference(between)]}))
    polling = impatient.submit(dag.call({"a": [["poll", first]]}))
    with at_gate(tmp_path):
        # Nothing happens at the deadline of a second, so there is no condition to wait for.
        time.sleep(3)
    assert impatient.result(last)["inputs"] == [8]
    assert impatient.result(polling)["read"] == {first: 7}


@pytest.mark.parametrize("is_dag", [False, True], ids=["function", "DAG"])
def test_the_logs_and_the_error_name_the_call_and_its_key(impatient, prefix, tmp_path, is_dag):
    # The function itself is the other writer, so that each try has a conflict.
    steps = [["count", prefix], ["put as client", prefix, str(impatient.nodes[0].daemon.ipc)]]
    steps.append(note(tmp_path / "runs"))
    future = (
        impatient.submit(impatient.dag("a").call({"a": steps})) if is_dag else impatient.single(steps)
    )
    error = error_of(impatient.result(future))
    assert "gave up after" in error
    assert prefix in error

    def is_logged():
        return any(
            future in line and prefix in line for line in impatient.logs("scheduler").splitlines()
        )

    until(is_logged)
    assert runs(tmp_path / "runs") >= 10


def test_only_a_call_that_is_too_long_itself_fails_of_its_lifetime(prefix, tmp_path):
    times = "--txn-lifetime", "4s", "--txn-timeout", "1s"
    with running(Installation(), "--deadline", "1", of_sidecars=times) as cloudburst:
        dag = cloudburst.dag("ab")
        slow = cloudburst.submit(dag.call({"a": [["count", prefix]], "b": [["compute", 6]]}))
        keys = [f"{prefix}{number}" for number in range(5)]
        calls = [dag.call({"a": [["count", key]], "b": [note(tmp_path / "runs")]}) for key in keys]
        assert_all_succeed(cloudburst, list(map(cloudburst.submit, calls)))
        assert [cloudburst.result(key) for key in keys] == [1] * 5
        assert runs(tmp_path / "runs") == 5
        assert "lifetime" in error_of(cloudburst.result(slow))


def test_functions_that_poll_a_future_do_not_keep_its_retry_from_all_executors(prefix, tmp_path):
    with running(Installation(), "--deadline", "2", of_sidecars=ISOLATION) as cloudburst:
        name = cloudburst.function()
        in_retry = ["if set", prefix, "wait for", str(tmp_path / "end")]
        steps = [["get", prefix], *gate(tmp_path), in_retry, ["count", prefix]]
        first = cloudburst.single(steps, name=name)
        # Each poller takes an executor, which the retry may need.
        for attempt, file in (1, "open"), (2, "end"):
            until(lambda attempt=attempt: runs(tmp_path / "arrived") == attempt, PATIENCE_S)
            cloudburst.put_object(prefix, attempt)
            cloudburst.single([["poll", first]], name=name)
            (tmp_path / file).touch()
        assert_all_succeed(cloudburst, [first])
        assert cloudburst.result(prefix) == 3
