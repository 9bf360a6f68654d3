"""The options of aft's command for Cloudburst, long functions, and the costs of a call."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from cloudburst_cluster import (
    Cloudburst,
    Installation,
    Reference,
    Steps,
    error_of,
    running,
    runs,
)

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


def commits(cloudburst: Cloudburst) -> float:
    name = r'aft_store_call_seconds_count\{call="(?:commit|settle_aborted)"\}'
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


def test_a_call_does_not_overtake_the_one_whose_future_it_needs(cloudburst: Cloudburst) -> None:
    dag, futures = cloudburst.dag("a"), []
    for _ in range(60):
        futures.append(cloudburst.submit(dag.call({}, {"a": list(map(Reference, futures[-1:]))})))
    result, depth = cloudburst.result(futures[-1]), 1
    while result["inputs"]:
        (result,), depth = result["inputs"], depth + 1
    assert depth == 60


def test_a_call_without_writes_leaves_nothing_in_the_store(cloudburst: Cloudburst, prefix: str) -> None:
    dag, large = cloudburst.dag("ab"), "x" * 1_000_000
    cloudburst.run(dag.call({"a": [["put", prefix, 1]]}))

    steps: dict[str, Steps] = {"a": [["get", prefix]], "b": [["get", prefix], ["return", large]]}
    cloudburst.run_directly(dag.call(steps))
    calls, size = commits(cloudburst), cloudburst.server.status()["bytes"]
    for _ in range(20):
        assert cloudburst.run_directly(dag.call(steps)) == large
    assert calls > 0
    assert commits(cloudburst) - calls < 5
    assert cloudburst.server.status()["bytes"] - size < len(large)
