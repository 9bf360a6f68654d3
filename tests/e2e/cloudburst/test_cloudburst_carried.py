"""A call of Cloudburst carries its transaction from node to node."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from cloudburst_cluster import (
    PATIENCE_S,
    Cloudburst,
    Dag,
    Installation,
    Steps,
    dump,
    gate,
    running,
    runs,
)
from cluster import Node
from daemon import until


@pytest.fixture(scope="module")
def cloudburst() -> Iterator[Cloudburst]:
    with running(Installation(), "--deadline", str(PATIENCE_S), can_place=True) as started:
        yield started


def requests(cloudburst: Cloudburst, kind: str) -> float:
    name = rf'aft_request_seconds_count\{{kind="{kind}"\}}'
    return sum(node.daemon.counter(name) for node in cloudburst.nodes)


def over_two_nodes(cloudburst: Cloudburst) -> tuple[Dag, Node, Node]:
    """A DAG of two functions, the node of its source, and that of its sink."""
    source, sink = cloudburst.nodes
    return cloudburst.dag("ab", on={"a": 0, "b": 1}), source, sink


def test_a_call_outlives_the_sidecar_of_its_first_function(
    cloudburst: Cloudburst, prefix: str, tmp_path: Path
) -> None:
    (dag, source, _), left, right = over_two_nodes(cloudburst), prefix + "l", prefix + "r"
    cloudburst.run_directly(dag.call({"a": [["put", left, 1], ["put", right, 1]]}))
    steps: dict[str, Steps] = {
        "a": [["get", left], ["count", prefix]],
        "b": [*gate(tmp_path), ["get", right], ["get", prefix]],
    }
    try:
        future = cloudburst.submit(dag.call(steps))
        until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
        source.daemon.kill()
        (tmp_path / "open").touch()
        result = cloudburst.result(future)
    finally:
        source.restart()
    assert (result["inputs"][0]["read"], result["read"]) == ({left: 1}, {right: 1, prefix: 1})
    assert (cloudburst.result(prefix), runs(tmp_path / "arrived")) == (1, 1)
    assert cloudburst.run(dag.call({}))["inputs"][0]["ip"] == source.name


@pytest.mark.parametrize("is_slow", [False, True], ids=["overwritten", "slow"])
def test_a_commit_between_two_functions_fractures_no_read(
    cloudburst: Cloudburst, prefix: str, tmp_path: Path, is_slow: bool
) -> None:
    (dag, _, sink), left, right = over_two_nodes(cloudburst), prefix + "l", prefix + "r"
    cloudburst.run_directly(dag.call({"a": [["put", left, 1], ["put", right, 1]]}))
    steps: dict[str, Steps] = {
        "a": [["get", left], ["count", prefix]],
        "b": [*gate(tmp_path), ["get", right]],
    }

    def graces() -> float:
        with sink.client.transaction() as txn:
            for key in (left, right):
                txn.put(key, dump(2).SerializeToString())
        return sink.daemon.counter("aft_grace_periods_total")

    try:
        future = cloudburst.submit(dag.call(steps))
        until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
        enough = graces() + 3 * is_slow
        # The version is collected, unless the sidecar begins an attempt for the slow function in time.
        until(lambda: graces() >= enough or sink.daemon.counter("aft_transactions_running"), PATIENCE_S)
    finally:
        (tmp_path / "open").touch()
    result = cloudburst.result(future)
    assert result["inputs"][0]["read"][left] == result["read"][right]
    assert cloudburst.result(prefix) == 1


@pytest.mark.parametrize(
    ("keys", "size"), [(1, 100_000), (100, 1), (400, 0)], ids=["bytes", "keys", "reads"]
)
def test_a_call_that_outgrows_its_token_needs_no_other_node(
    cloudburst: Cloudburst, prefix: str, keys: int, size: int
) -> None:
    dag, names = over_two_nodes(cloudburst)[0], [f"{prefix}{n:060}" for n in range(keys)]
    before, value = requests(cloudburst, "continue"), "x" * size or None
    steps: dict[str, Steps] = {
        "a": [["count", prefix], *(["put", key, value] if size else ["get", key] for key in names)],
        "b": [["get", key] for key in (prefix, *names)],
    }
    assert cloudburst.run(dag.call(steps))["read"] == {prefix: 1, **dict.fromkeys(names, value)}
    assert requests(cloudburst, "continue") == before
    assert cloudburst.result(prefix) == 1
