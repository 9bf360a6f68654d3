"""Each call of Cloudburst is one transaction, over each way from the executors to their sidecars."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from cloudburst_cluster import (
    OLD_PYTHON,
    PATIENCE_S,
    Cloudburst,
    Installation,
    Reference,
    Steps,
    at_gate,
    dump,
    error_of,
    gate,
    load,
    running,
    runs,
)
from daemon import until

#: Number of DAGs in each round of the test with failing sidecars.
CALLS = int(os.environ.get("AFT_TEST_CLOUDBURST_CALLS", "10"))
SHAPES = {
    "one function": "a",
    "chain": "ab bc",
    "diamond": "ab ac bd cd",
    "two sources": "ac bc",
    "three sources": "ad bd cd",
    "several sinks": "ab ac ad",
    "unconnected": "ab c d",
}


@pytest.fixture(scope="module", params=["call", "zeromq"])
def cloudburst(request: pytest.FixtureRequest) -> Iterator[Cloudburst]:
    python = OLD_PYTHON if OLD_PYTHON and request.param == "zeromq" else sys.executable
    options = "--deadline", str(PATIENCE_S), "--transport", request.param
    with running(Installation(python=python), *options) as started:
        yield started


def assert_uncommitted(cloudburst: Cloudburst, *keys: str) -> None:
    """A commit would have come before the answer to the caller, on one of the nodes."""
    for node in cloudburst.nodes:
        assert node.client.get_many(keys) == dict.fromkeys(keys)


def test_a_single_function_commits_with_its_result(cloudburst: Cloudburst, prefix: str) -> None:
    future = cloudburst.single([["put", prefix, 7], ["get", prefix]])
    assert cloudburst.result(future)["read"] == {prefix: 7}
    assert cloudburst.result(prefix) == 7
    assert cloudburst.stored(future).timestamp == cloudburst.stored(prefix).timestamp


@pytest.mark.parametrize(
    ("step", "text"),
    [
        (["raise", "no luck"], "no luck"),
        (["exit"], "SystemExit"),
        (["cancel"], "GeneratorExit"),
        (["garble"], "Garbled"),
        (["misquote"], "bad record"),
        (["try to put", "_aft.results/x", 1], "reserved"),
    ],
    ids=["raises", "exits", "is cancelled", "has no text", "has no traceback", "ignores a failed put"],
)
def test_a_function_that_fails_has_no_effect(
    cloudburst: Cloudburst, prefix: str, step: list[object], text: str
) -> None:
    # So large a value does not wait in the executor.
    steps = [["count", prefix], ["put", prefix + "large", "x" * (2 << 20)], step]
    assert text in error_of(cloudburst.result(cloudburst.single([steps[0], step])))
    assert text in error_of(cloudburst.result(cloudburst.single(steps)))
    assert text in error_of(cloudburst.run(cloudburst.dag("ab").call({"a": steps})))
    assert_uncommitted(cloudburst, prefix, prefix + "large")
    until(cloudburst.nodes.is_idle, PATIENCE_S)


def test_references_are_read_anew_in_each_call(cloudburst: Cloudburst, prefix: str) -> None:
    for version in (1, 2):
        cloudburst.put_object(prefix, version)
        for _ in range(4):
            assert cloudburst.result(cloudburst.single([], Reference(prefix)))["inputs"] == [version]


def test_a_reference_waits_for_its_value(cloudburst: Cloudburst, prefix: str) -> None:
    future = cloudburst.single([], Reference(prefix))
    cloudburst.result(cloudburst.single([]))
    assert cloudburst.store.lww(future) is None
    cloudburst.nodes[0].client.put(prefix, dump("late").SerializeToString())
    assert cloudburst.result(future)["inputs"] == ["late"]


@pytest.mark.parametrize("links", SHAPES.values(), ids=SHAPES)
def test_all_functions_of_a_dag_commit_together(cloudburst: Cloudburst, prefix: str, links: str) -> None:
    dag = cloudburst.dag(links)
    keys = [prefix + letter for letter in dag.letters]
    steps = {letter: [["count", prefix + letter]] for letter in dag.letters}
    last = dag.letters[-1]
    steps[last] += [["get", key] for key in keys]
    future = cloudburst.submit(dag.call(steps))
    result = cloudburst.result(future)
    sources = [link[0] for link in links.split() if link[1:] == last]
    assert (result["name"], result["read"]) == (last, dict.fromkeys(keys, 1))
    assert [source["name"] for source in result["inputs"]] == sources
    assert len({cloudburst.stored(key).timestamp for key in (future, *keys)}) == 1


@pytest.mark.parametrize("links", SHAPES.values(), ids=SHAPES)
def test_any_function_that_raises_aborts_the_dag(
    cloudburst: Cloudburst, prefix: str, links: str
) -> None:
    dag = cloudburst.dag(links)
    for failing in dag.letters:
        steps = {letter: [["count", prefix + letter]] for letter in dag.letters}
        steps[failing].append(["raise", "no luck"])
        assert error_of(cloudburst.run(dag.call(steps))).endswith(f"{dag.name}{failing}: no luck")
    assert_uncommitted(cloudburst, *(prefix + letter for letter in dag.letters))


def test_arguments_follow_the_order_of_the_links(cloudburst: Cloudburst) -> None:
    dag = cloudburst.dag("ab bd ad ac cd")
    steps: dict[str, Steps] = {
        "a": [["return", (1, 2)]],
        "b": [["return", [3, 4]]],
        "c": [["return", 5]],
    }
    assert cloudburst.run(dag.call(steps))["inputs"] == [[3, 4], 1, 2, 5]


def test_nothing_is_visible_before_the_sink_ends(
    cloudburst: Cloudburst, prefix: str, tmp_path: Path
) -> None:
    future = cloudburst.submit(
        cloudburst.dag("ab").call({"a": [["count", prefix]], "b": gate(tmp_path)})
    )
    with at_gate(tmp_path):
        assert_uncommitted(cloudburst, prefix, future)
    assert cloudburst.result(prefix) == 1


def test_a_direct_response_follows_the_commit(cloudburst: Cloudburst, prefix: str) -> None:
    dag = cloudburst.dag("ab")
    result = cloudburst.run_directly(dag.call({"a": [["count", prefix]]}))
    assert next(node for node in cloudburst.nodes if node.name == result["ip"]).client.get(prefix)
    assert "no luck" in error_of(cloudburst.run_directly(dag.call({"a": [["raise", "no luck"]]})))


def test_a_call_takes_effect_once_for_each_client_id(
    cloudburst: Cloudburst, prefix: str, tmp_path: Path
) -> None:
    dag = cloudburst.dag("ac bc")

    def call(number: int, client_id: str = "order/17 ~ä", **fields: Any) -> Any:
        steps: dict[str, Steps] = {
            "a": [["note", str(tmp_path / "notes")], ["count", f"{prefix}{number}"]],
            "c": [["return", number] if number else ["raise", "no luck"]],
        }
        return dag.call(steps, client_id=client_id, **fields)

    assert "no luck" in error_of(cloudburst.run(call(0))), "a failed call leaves the id open"
    assert cloudburst.run(call(1)) == 1
    ran = runs(tmp_path / "notes")
    assert cloudburst.run(call(1)) == 1
    assert cloudburst.run(call(1, output_key=prefix + "output")) == 1
    assert cloudburst.run_directly(call(1)) == 1
    assert "--client-id client" in error_of(cloudburst.run(call(2)))
    assert "other arguments" in error_of(cloudburst.run_directly(call(3)))
    assert runs(tmp_path / "notes") == ran
    assert cloudburst.run(call(5, "another id")) == 5
    assert_uncommitted(cloudburst, *(f"{prefix}{number}" for number in (0, 2, 3)))


def test_a_large_result_is_replayed(cloudburst: Cloudburst) -> None:
    dag, large = cloudburst.dag("a"), "x" * (2 << 20)
    for _ in range(2):
        assert cloudburst.run_directly(dag.call({"a": [["return", large]]}, client_id="one")) == large


def test_calls_with_one_client_id_at_once_have_one_effect(cloudburst: Cloudburst, prefix: str) -> None:
    dag, keys = cloudburst.dag("ab bc"), [f"{prefix}{number % 2}" for number in range(4)]
    calls = [dag.call({"a": [["count", key]], "c": [["return", key]]}, client_id="one") for key in keys]
    results = [cloudburst.result(future) for future in [cloudburst.submit(call) for call in calls]]
    (winner,) = {result for result in results if isinstance(result, str)}
    for key, result in zip(keys, results, strict=True):
        assert result == winner if key == winner else "other arguments" in error_of(result)
    assert cloudburst.result(winner) == 1
    assert_uncommitted(cloudburst, *(key for key in keys if key != winner))


def test_a_continuation_is_a_transaction_of_its_own(cloudburst: Cloudburst, prefix: str) -> None:
    first, second = cloudburst.dag("ab"), cloudburst.dag("ab")

    def call(key: str, last_step: list[object], **fields: Any) -> Any:
        then = {"name": second.name, "call": second.call({"b": [["count", key + "2"], last_step]})}
        return first.call(
            {"a": [["count", key + "1"]], "b": [["return", 8]]}, continuation=then, **fields
        )

    result = cloudburst.run(call(prefix, ["get", prefix + "2"], client_id="x"))
    assert result["inputs"][0]["inputs"] == [8]
    replayed = cloudburst.run_directly(call(prefix, ["get", prefix + "2"], client_id="x"))
    assert replayed["read"] == {prefix + "2": 1}
    assert [cloudburst.result(prefix + number) for number in "12"] == [1, 1]
    assert "no luck" in error_of(cloudburst.run(call(prefix + "failed", ["raise", "no luck"])))
    assert cloudburst.result(prefix + "failed1") == 1
    assert_uncommitted(cloudburst, prefix + "failed2")


def test_a_continuation_sees_the_commit_of_its_call_and_follows_no_error(cloudburst, prefix, tmp_path):
    first, second = cloudburst.dag("a"), cloudburst.dag("ac bc")
    steps = {"a": [["note", str(tmp_path / "runs")], ["get", prefix]]}
    then = {"name": second.name, "call": second.call(steps, output_key=prefix + "output")}

    def run(last_step):
        steps = {"a": [["count", prefix], last_step]}
        return cloudburst.run(first.call(steps, continuation=then, output_key=prefix + "output"))

    assert "no luck" in error_of(run(["raise", "no luck"]))
    assert runs(tmp_path / "runs") == 0
    result = run(["return", 8])
    assert [source["inputs"] for source in result["inputs"]] == [[8], [8]]
    assert result["inputs"][0]["read"] == {prefix: 1}
    assert cloudburst.result(prefix + "output") == result


def test_the_next_call_and_the_caller_read_the_writes_of_a_call(
    cloudburst: Cloudburst, prefix: str
) -> None:
    dag = cloudburst.dag("a")
    for number in range(1, 19):
        # Anna takes longer for a large value than for a result.
        steps: Steps = [["count", prefix], ["put", f"{prefix}large{number}", "x" * 300_000]]
        call = dag.call({"a": steps})
        if number % 3 == 0:
            cloudburst.result(cloudburst.single(steps))
        else:
            (cloudburst.run if number % 3 == 1 else cloudburst.run_directly)(call)
        assert cloudburst.store.lww(f"{prefix}large{number}")
        stored = cloudburst.store.lww(prefix)
        assert stored
        assert load(stored.value) == number


def test_a_child_of_a_function_writes_in_its_transaction(cloudburst: Cloudburst, prefix: str) -> None:
    call = cloudburst.dag("ab").call({"a": [["put in child", prefix, 1]]})
    assert isinstance(cloudburst.run_directly(call), dict)
    assert cloudburst.result(prefix) == 1


def test_what_no_transaction_can_run_is_refused(cloudburst: Cloudburst, prefix: str) -> None:
    steps = {"a": [["count", prefix]]}
    assert "causal" in error_of(cloudburst.run(cloudburst.dag("ab").call(steps, consistency=2)))
    assert "causal" in error_of(cloudburst.result(cloudburst.single(steps["a"], consistency=2)))
    assert_uncommitted(cloudburst, prefix)


@pytest.mark.parametrize("is_dag", [False, True], ids=["function", "DAG"])
def test_a_call_is_retried_after_the_sidecars_were_killed(
    cloudburst: Cloudburst, prefix: str, tmp_path: Path, is_dag: bool
) -> None:
    count, waiting = [["count", prefix]], [*gate(tmp_path), ["get", prefix]]
    if is_dag:
        future = cloudburst.submit(cloudburst.dag("ac bc cd").call({"a": count, "c": waiting}))
    else:
        future = cloudburst.single([*count, *waiting])
    try:
        until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
        for node in cloudburst.nodes:
            node.daemon.kill()
    finally:
        (tmp_path / "open").touch()
        for node in cloudburst.nodes:
            node.restart()
    cloudburst.wait_until_ready()
    result = cloudburst.result(future)
    assert (result["inputs"][0] if is_dag else result)["read"] == {prefix: 1}
    assert runs(tmp_path / "arrived") > 1
    assert cloudburst.result(prefix) == 1


def test_calls_that_outlast_the_drain_get_no_error(
    cloudburst: Cloudburst, prefix: str, tmp_path: Path
) -> None:
    dag = cloudburst.dag("ab")
    future = cloudburst.submit(dag.call({"a": [["count", prefix + "0"]], "b": gate(tmp_path)}))
    try:
        until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
        for node in cloudburst.nodes:
            node.daemon.process.terminate()
        # A call with a future would wait for a sidecar that stores it.
        cloudburst.submit_directly(dag.call({"a": [["count", prefix + "1"]]}))
        for node in cloudburst.nodes:
            assert node.daemon.process.wait(PATIENCE_S) == 0
    finally:
        (tmp_path / "open").touch()
        for node in cloudburst.nodes:
            node.restart()
    cloudburst.wait_until_ready()
    for number, result in enumerate([cloudburst.result(future), cloudburst.response()]):
        assert isinstance(result, dict), result
        assert cloudburst.result(f"{prefix}{number}") == 1


def test_no_error_and_no_fracture_while_sidecars_fail(cloudburst: Cloudburst, prefix: str) -> None:
    dags, left, right = [cloudburst.dag("ab ac bd cd") for _ in range(3)], prefix + "l", prefix + "r"
    writes, reads = {}, []
    for round_, node in enumerate([*cloudburst.nodes] * 2):
        for number in range(round_ * CALLS, (round_ + 1) * CALLS, 2):
            own = f"{prefix}{number}"
            steps: dict[str, Steps] = {
                "a": [["count", own]],
                "b": [["put", left, number]],
                "c": [["put", right, number]],
            }
            writes[own] = cloudburst.submit(dags[number % 3].call(steps))
            reads.append(
                cloudburst.submit(dags[number % 3].call({"a": [["get", left]], "d": [["get", right]]}))
            )
        if round_ < 2:
            node.daemon.terminate(PATIENCE_S)
        node.restart()
    for own, future in writes.items():
        assert isinstance(result := cloudburst.result(future), dict), result
        assert cloudburst.result(own) == 1
    for future in reads:
        assert isinstance(result := cloudburst.result(future), dict), result
        assert result["inputs"][0]["inputs"][0]["read"][left] == result["read"][right]
