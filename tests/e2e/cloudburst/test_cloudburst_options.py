"""The options of aft's command for Cloudburst, batches, long functions, and the costs of a call."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from cloudburst_cluster import (
    PATIENCE_S,
    Cloudburst,
    Installation,
    Reference,
    Steps,
    dump,
    error_of,
    gate,
    running,
    runs,
)
from daemon import until

TIMEOUT_S = 3


@pytest.fixture(scope="module")
def cloudburst() -> Iterator[Cloudburst]:
    with running(
        Installation(),
        of_sidecars=("--txn-timeout", str(TIMEOUT_S)),
        of_scheduler=("--client-id", "client"),
        of_executors=("--outside-function", "meets", "--outside-prefix", "board/"),
    ) as started:
        yield started


def store_calls(cloudburst: Cloudburst, kinds: str = "commit|outcome|settle_aborted") -> float:
    name = rf'aft_store_call_seconds_count\{{call="(?:{kinds})"\}}'
    return sum(node.daemon.counter(name) for node in cloudburst.nodes)


def test_a_client_id_may_name_a_client(cloudburst: Cloudburst, prefix: str) -> None:
    dag = cloudburst.dag("ab")
    steps: dict[str, Steps] = {"a": [["count", prefix]], "b": [["get", prefix]]}
    counts = [cloudburst.run(dag.call(steps, client_id="me"))["read"][prefix] for _ in range(3)]
    assert counts == [1, 2, 3]


@pytest.mark.parametrize(
    ("function", "board"), [("meets", ""), ("", "board/")], ids=["function", "prefix"]
)
def test_functions_find_each_other_outside_of_transactions(
    cloudburst: Cloudburst, prefix: str, function: str, board: str
) -> None:
    name, keys = cloudburst.function(function), [f"{board}{prefix}{number}" for number in range(2)]
    futures = [
        cloudburst.single([["put", own, own], ["poll", other]], name=name)
        for own, other in (keys, keys[::-1])
    ]
    assert [cloudburst.result(future)["read"] for future in futures] == [
        {key: key} for key in keys[::-1]
    ]


def test_other_keys_stay_in_the_transaction(cloudburst: Cloudburst, prefix: str) -> None:
    steps: Steps = [["put", prefix, 1], ["put", "board/" + prefix, 1], ["raise", "no luck"]]
    assert "no luck" in error_of(cloudburst.result(cloudburst.single(steps)))
    read = cloudburst.result(cloudburst.single([["get", prefix], ["get", "board/" + prefix]]))["read"]
    assert read == {prefix: None, "board/" + prefix: 1}


@pytest.mark.parametrize(("links", "slow"), [("ab", "b"), ("ab ac bd cd", "c")], ids=["chain", "branch"])
def test_a_function_may_outlast_the_time_out(
    cloudburst: Cloudburst, prefix: str, tmp_path: Path, links: str, slow: str
) -> None:
    dag = cloudburst.dag(links)
    steps: dict[str, Steps] = {letter: [["count", prefix + letter]] for letter in dag.letters}
    steps[slow] = [["note", str(tmp_path / "notes")], ["compute", TIMEOUT_S + 1], *steps[slow]]
    assert isinstance(cloudburst.run(dag.call(steps)), dict)
    assert runs(tmp_path / "notes") == 1


@pytest.mark.parametrize("does", ["computes", "writes", "raises"])
def test_each_call_of_a_batch_is_a_transaction(
    cloudburst: Cloudburst, prefix: str, tmp_path: Path, does: str
) -> None:
    dag = cloudburst.dag("a", batching=True)
    cloudburst.store.put_object(prefix, dump("input").SerializeToString())

    def submit(steps: Steps) -> str:
        call = dag.call({"a": steps})
        call.function_args[dag.name + "a"].values.append(dump(Reference(prefix)))
        return cloudburst.submit(call)

    second: Steps = {
        "computes": [],
        "writes": [["count", prefix + "n"]],
        "raises": [["raise", "no luck"]],
    }[does]
    try:
        submit(gate(tmp_path))
        until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
        futures = [submit(second if number == 1 else []) for number in range(8)]
    finally:
        (tmp_path / "open").touch()
    results = [cloudburst.result(future) for future in futures]
    if does == "raises":
        assert "no luck" in error_of(results.pop(1))
    assert {result["inputs"][0] for result in results} == {"input"}
    assert (results[0]["batch"] > 1) == (does == "computes")
    assert does != "writes" or cloudburst.result(prefix + "n") == 1


def test_a_call_does_not_overtake_the_one_whose_future_it_needs(cloudburst: Cloudburst) -> None:
    dag, futures = cloudburst.dag("a"), []
    for _ in range(60):
        call = dag.call({"a": []})
        call.function_args[dag.name + "a"].values.extend(dump(Reference(one)) for one in futures[-1:])
        futures.append(cloudburst.submit(call))
    result, depth = cloudburst.result(futures[-1]), 1
    while result["inputs"]:
        (result,), depth = result["inputs"], depth + 1
    assert depth == 60


def test_a_call_learns_of_the_last_commit_from_its_node(cloudburst: Cloudburst, prefix: str) -> None:
    dags = [cloudburst.dag("a"), cloudburst.dag("a")]
    before = store_calls(cloudburst, "outcome")
    for number in range(40):
        cloudburst.run_directly(dags[number % 2].call({"a": [["count", prefix]]}))
    assert cloudburst.result(prefix) == 40
    # On a busy machine, some answers of the other node come too late.
    assert store_calls(cloudburst, "outcome") - before < 30


def test_a_call_without_writes_leaves_nothing_in_the_store(cloudburst: Cloudburst, prefix: str) -> None:
    dag, large = cloudburst.dag("ab"), "x" * 1_000_000
    cloudburst.run(dag.call({"a": [["put", prefix, 1]]}))

    steps: dict[str, Steps] = {"a": [["get", prefix]], "b": [["get", prefix], ["return", large]]}
    cloudburst.run_directly(dag.call(steps))
    calls, size = store_calls(cloudburst), cloudburst.server.status()["bytes"]
    for _ in range(20):
        assert cloudburst.run_directly(dag.call(steps)) == large
    assert calls > 0
    assert store_calls(cloudburst) - calls < 5
    assert cloudburst.server.status()["bytes"] - size < len(large)


@pytest.mark.parametrize("does", ["changes", "differs"])
def test_a_batch_leaves_each_call_its_own_arguments(cloudburst, prefix, tmp_path, does):
    dag = cloudburst.dag("a", batching=True)
    cloudburst.result(cloudburst.single([["put", prefix, [0] * 600_000]]))

    def submit(steps, *inputs):
        call = dag.call({"a": steps})
        call.function_args[dag.name + "a"].values.extend(map(dump, inputs))
        return cloudburst.submit(call)

    try:
        submit(gate(tmp_path))
        until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
        if does == "changes":
            futures = [
                submit([["count in input", prefix + "copy"]], Reference(prefix)) for _ in range(5)
            ]
        else:
            futures = [submit([], *range(count)) for count in (1, 0, 2, 1)]
    finally:
        (tmp_path / "open").touch()
    results = [cloudburst.result(future) for future in futures]
    if does == "changes":
        assert results == [1] * 5
    else:
        assert [result["inputs"] for result in results] == [[0], [], [0, 1], [0]]
