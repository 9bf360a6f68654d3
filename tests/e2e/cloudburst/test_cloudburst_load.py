"""A batch of any size drains, no call starves, and the logs tell what has happened to a call."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest

from cloudburst_cluster import (
    PATIENCE_S,
    Cloudburst,
    Installation,
    Reference,
    dump,
    error_of,
    gate,
    messages,
    running,
    runs,
)
from cloudburst_stores import only_anna
from daemon import until

ISOLATION = ["--anna-isolation"]
#: More calls than a scheduler places at once on one executor.
BEYOND_WINDOW = 600


@pytest.fixture(scope="module")
def cloudburst():
    with running(Installation(), "--deadline", str(PATIENCE_S), of_sidecars=ISOLATION) as started:
        yield started


@pytest.fixture(scope="module")
def impatient():
    with running(Installation(), "--deadline", "1", of_sidecars=ISOLATION, executors=3) as started:
        yield started


@contextlib.contextmanager
def in_cluster_mode(*of_scheduler, deadline_s=PATIENCE_S):
    with contextlib.ExitStack() as cleanup:
        cloudburst = Cloudburst(Installation(), cleanup, *ISOLATION)
        cloudburst.environment["STANDIN_TAKES_EXECUTORS"] = "1"
        cloudburst.start("--deadline", str(deadline_s), is_local=False, of_scheduler=of_scheduler)
        # The scheduler learns the level of the store from an executor's report.
        cloudburst.put_object("ready", True)
        yield cloudburst


def note(path):
    return ["note", str(path)]


def with_references(call, function, *keys):
    call.function_args[function].values.extend(dump(Reference(key)) for key in keys)
    return call


def assert_all_succeed(cloudburst, futures):
    assert [result for result in map(cloudburst.result, futures) if not isinstance(result, dict)] == []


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


@pytest.mark.timed
def test_quick_calls_on_one_key_run_about_once(cloudburst, prefix, tmp_path):
    # Only calls that follow each other within 0.1 s do.
    call = cloudburst.dag("ab").call({"a": [["count", prefix], note(tmp_path / "runs")]})
    assert_all_succeed(cloudburst, [cloudburst.submit(call) for _ in range(1000)])
    assert cloudburst.result(prefix) == 1000
    assert runs(tmp_path / "runs") < 1.6 * 1000


@only_anna
def test_a_few_hundred_calls_outlive_their_scheduler(prefix, tmp_path):
    with running(Installation()) as cloudburst:
        dag = cloudburst.dag("ab")
        steps = {"a": [note(tmp_path / "runs")], "b": [["wait for", str(tmp_path / "open")]]}
        futures = [cloudburst.submit(dag.call(steps)) for _ in range(300)]
        until(lambda: runs(tmp_path / "runs") == 300, PATIENCE_S)
        cloudburst.kill_executor(cloudburst.scheduler().pid)
        (tmp_path / "open").touch()
        assert_all_succeed(cloudburst, futures)


@pytest.mark.parametrize("how", ["reference", "poll"])
def test_the_calls_of_a_batch_may_wait_for_its_last_one(prefix, how):
    with running(Installation(), of_executors=["--outside-prefix", prefix]) as cloudburst:
        dag = cloudburst.dag("ab")
        call = dag.call({"b": [["poll", prefix]] if how == "poll" else []})
        if how == "reference":
            with_references(call, dag.name + "b", prefix)
        futures = [cloudburst.submit(call) for _ in range(BEYOND_WINDOW)]
        cloudburst.submit(dag.call({"a": [["put", prefix, 1]]}))
        assert_all_succeed(cloudburst, futures)


def test_a_call_at_a_second_scheduler_gets_its_turn(prefix, tmp_path):
    options = "--deadline", str(PATIENCE_S)
    with running(Installation(), *options, of_sidecars=ISOLATION, schedulers=2) as cloudburst:
        dag = cloudburst.dag("ab")
        steps = {"a": [["count", prefix]], "b": [["compute", 0.05]]}
        futures = [cloudburst.submit(dag.call(steps)) for _ in range(40)]
        until(lambda: cloudburst.result(prefix) >= 3, PATIENCE_S)
        late = dag.call({**steps, "a": [["count", prefix], note(tmp_path / "late")]})
        assert_all_succeed(cloudburst, [cloudburst.submit(late, scheduler=1), *futures])
        assert cloudburst.result(prefix) == 41
        assert runs(tmp_path / "late") <= 3


def test_single_functions_wait_for_free_executors_and_keep_their_turn(prefix, tmp_path):
    with in_cluster_mode() as cloudburst:
        name = cloudburst.function()
        slow = cloudburst.single([["count", prefix], *gate(tmp_path), ["compute", 0.3]], name=name)
        until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
        futures = [
            cloudburst.single([["count", prefix], ["compute", 0.02]], name=name) for _ in range(40)
        ]
        cloudburst.result(futures[0])
        (tmp_path / "open").touch()
        assert_all_succeed(cloudburst, [slow, *futures])
        assert cloudburst.result(prefix) == 41
        assert runs(tmp_path / "arrived") <= 3


def test_callers_wait_at_a_full_backlog_while_retries_go_on(prefix, tmp_path):
    with in_cluster_mode("--backlog-calls", "3") as cloudburst, ThreadPoolExecutor(1) as caller:
        name, steps = cloudburst.function(), [["count", prefix], *gate(tmp_path)]
        call = messages().FunctionCall(name=name, arguments={"values": [dump({"steps": steps})]})
        # A report that is on its way makes a busy executor seem free, so more than two may be placed.
        batch = caller.submit(lambda: [cloudburst.submit(call) for _ in range(12)])
        try:
            until(lambda: "new callers wait" in cloudburst.logs("scheduler"), PATIENCE_S)
            until(lambda: runs(tmp_path / "arrived") == 2, PATIENCE_S)
            was_taken = batch.done()
        finally:
            (tmp_path / "open").touch()
        assert_all_succeed(cloudburst, batch.result())
        assert (was_taken, cloudburst.result(prefix)) == (False, 12)


def test_a_key_that_calls_only_put_makes_none_run_again(cloudburst, prefix, tmp_path):
    slow, quick = cloudburst.dag("a"), cloudburst.dag("a")
    put = ["put", prefix + "last", 1]
    in_turn = [
        ["if set", prefix, "note", str(tmp_path / "turn")],
        ["if set", prefix, "wait for", str(tmp_path / "end")],
    ]
    future = cloudburst.submit(
        slow.call({"a": [["get", prefix], *gate(tmp_path), *in_turn, ["count", prefix], put]})
    )
    until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
    cloudburst.run(quick.call({"a": [["count", prefix], put]}))
    (tmp_path / "open").touch()
    try:
        until(lambda: runs(tmp_path / "turn"), PATIENCE_S)
        cloudburst.run_directly(
            quick.call({"a": [["count", prefix + "own"], put, note(tmp_path / "runs")]})
        )
    finally:
        (tmp_path / "end").touch()
    assert_all_succeed(cloudburst, [future])
    assert runs(tmp_path / "runs") == 1


def test_a_slow_turn_stops_no_direct_call_of_its_dag(cloudburst, prefix, tmp_path):
    dag = cloudburst.dag("a")
    # The function gets a second replica.
    cloudburst.twin(dag)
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
        assert cloudburst.result(prefix) == 1
    finally:
        (tmp_path / "end").touch()
    assert_all_succeed(cloudburst, futures)
    assert cloudburst.result(prefix) == 32


@pytest.mark.parametrize("how", ["future", "output key", "poll"])
def test_a_wait_for_a_running_call_outlasts_the_deadline(impatient, prefix, tmp_path, how):
    producer, middle, consumer = (impatient.dag("a") for _ in range(3))
    future = impatient.submit(producer.call({"a": [*gate(tmp_path), ["return", 7]]}))
    if how == "poll":
        waiting = impatient.submit(consumer.call({"a": [["poll", future]]}))
    else:
        call = middle.call({"a": [["return", 8]]}, output_key=prefix if how == "output key" else "")
        between = impatient.submit(with_references(call, middle.name + "a", future))
        waiting = impatient.submit(with_references(consumer.call({}), consumer.name + "a", between))
    # Two waits in vain, one after the other, show that the deadline has passed twice.
    for _ in range(2):
        hopeless = with_references(middle.call({}), middle.name + "a", prefix + "missing")
        assert "has no value" in error_of(impatient.run(hopeless))
    (tmp_path / "open").touch()
    result = impatient.result(waiting)
    assert (result["read"], result["inputs"]) == (({future: 7}, []) if how == "poll" else ({}, [8]))


@pytest.mark.parametrize("how", ["one call", "chain"])
def test_a_wait_for_keys_that_keep_arriving_outlasts_the_deadline(prefix, how):
    with running(Installation(), "--deadline", "3") as cloudburst:
        producer, consumer = cloudburst.dag("a"), cloudburst.dag("a")
        keys = [f"{prefix}{number}" for number in range(10)]
        awaited = [keys] if how == "one call" else [[key] for key in keys]
        calls = [with_references(consumer.call({}), consumer.name + "a", *some) for some in awaited]
        futures = list(map(cloudburst.submit, calls))
        for key in keys:
            cloudburst.submit(producer.call({"a": [["compute", 0.5], ["put", key, 1]]}))
        assert_all_succeed(cloudburst, futures)


def test_calls_that_wait_for_each_other_reach_the_deadline(impatient, prefix):
    dag, keys = impatient.dag("a"), [prefix + "hen", prefix + "egg"]
    for own, other in keys, keys[::-1]:
        impatient.submit(with_references(dag.call({}, output_key=own), dag.name + "a", other))
    assert "has no value after 1 s" in str([impatient.result(key) for key in keys])


@pytest.mark.parametrize("is_dag", [False, True], ids=["function", "DAG"])
def test_the_logs_and_the_error_name_the_call_and_its_key(impatient, prefix, is_dag):
    # The function itself is the other writer, so that each try has a conflict.
    steps = [["count", prefix], ["put as client", prefix, str(impatient.nodes[0].daemon.ipc)]]
    future = (
        impatient.submit(impatient.dag("a").call({"a": steps})) if is_dag else impatient.single(steps)
    )
    error = error_of(impatient.result(future))
    assert "gave up after" in error
    assert prefix in error
    lines = [line for line in impatient.logs().splitlines() if future in line]
    assert len(lines) >= 10
    for number in range(1, 11):
        assert any(f"attempt {number} of the call" in line and prefix in line for line in lines)


def test_an_executor_sends_itself_more_triggers_than_a_socket_holds(tmp_path):
    with running(Installation(), executors=1) as cloudburst:
        branches = "bcdefghijklmnopq"
        dag = cloudburst.dag(" ".join(f"a{branch} {branch}z" for branch in branches))
        steps = {letter: [["return", 1]] for letter in branches}
        call = dag.call({**steps, "a": [*gate(tmp_path), ["return", "x" * 10_000]]})
        futures = [cloudburst.submit(call) for _ in range(250)]
        (tmp_path / "open").touch()
        assert_all_succeed(cloudburst, futures)


def test_only_a_call_that_is_too_long_itself_fails_of_its_lifetime(prefix, tmp_path):
    times = "--txn-lifetime", "4s", "--txn-timeout", "1s"
    with running(Installation(), of_sidecars=times) as cloudburst:
        dag = cloudburst.dag("ab")
        slow = cloudburst.submit(dag.call({"a": [["count", prefix]], "b": [["compute", 6]]}))
        keys = [f"{prefix}{number}" for number in range(5)]
        calls = [dag.call({"a": [["count", key]], "b": [note(tmp_path / "runs")]}) for key in keys]
        assert_all_succeed(cloudburst, list(map(cloudburst.submit, calls)))
        assert [cloudburst.result(key) for key in keys] == [1] * 5
        assert runs(tmp_path / "runs") == 5
        assert "lifetime" in error_of(cloudburst.result(slow))


def test_functions_that_poll_a_future_do_not_keep_its_retry_from_all_executors(prefix, tmp_path):
    with in_cluster_mode(deadline_s=2) as cloudburst:
        name = cloudburst.function()
        in_retry = ["if set", prefix, "wait for", str(tmp_path / "end")]
        steps = [["get", prefix], *gate(tmp_path), in_retry, ["count", prefix]]
        first = cloudburst.single(steps, name=name)
        # After the second conflict, it is the turn of a new call, which takes the last executor.
        for attempt, file in (1, "open"), (2, "end"):
            until(lambda attempt=attempt: runs(tmp_path / "arrived") == attempt, PATIENCE_S)
            cloudburst.put_object(prefix, attempt)
            cloudburst.single([["poll", first]], name=name)
            (tmp_path / file).touch()
        assert_all_succeed(cloudburst, [first])
        assert cloudburst.result(prefix) == 3
