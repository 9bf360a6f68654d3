"""No call of Cloudburst waits in vain, or holds up another one."""

from __future__ import annotations

import contextlib
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from cloudburst_cluster import (
    PATIENCE_S,
    Cloudburst,
    Dag,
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


@pytest.fixture(scope="module")
def cloudburst() -> Iterator[Cloudburst]:
    with running(Installation(), "--deadline", str(PATIENCE_S), can_place=True) as started:
        yield started


def with_references(dag: Dag, steps: dict[str, Steps], letter: str, *keys: str) -> Any:
    return dag.call(steps, {letter: list(map(Reference, keys))})


@contextlib.contextmanager
def stopped(process: subprocess.Popen[Any]) -> Iterator[None]:
    """Stop a process until the end of the block."""
    process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        process.send_signal(signal.SIGCONT)


@pytest.mark.parametrize("how", ["function", "DAG", "earlier function", "branch", "poll"])
def test_a_call_takes_a_key_and_the_future_of_its_writer(
    cloudburst: Cloudburst, prefix: str, tmp_path: Path, how: str
) -> None:
    future, writer = prefix + "future", cloudburst.nodes[0].client
    writer.put(prefix, dump("old").SerializeToString())
    until(lambda: cloudburst.nodes[1].client.get(prefix), PATIENCE_S)
    first: Steps = [["get", prefix], ["note", str(tmp_path / "read")]]
    if how == "function":
        waiting = cloudburst.single([], Reference(prefix), Reference(future))
    elif how == "DAG":
        waiting = cloudburst.submit(with_references(cloudburst.dag("a"), {}, "a", prefix, future))
    elif how == "poll":
        waiting = cloudburst.single([*first, ["poll", future]])
    else:
        dag = cloudburst.dag("ac bc" if how == "branch" else "ac")
        waiting = cloudburst.submit(with_references(dag, {"a": first}, "c", prefix, future))
    if how in ("function", "DAG"):
        # Later calls have ended, so the first one has found its future missing.
        for _ in range(4):
            cloudburst.result(cloudburst.single([]))
    else:
        until(lambda: runs(tmp_path / "read"), PATIENCE_S)
    with writer.transaction() as txn:
        txn.put(prefix, dump("new").SerializeToString())
        txn.put(future, dump("done").SerializeToString())
    result = cloudburst.result(waiting)
    seen = list(result["read"].values()) if how == "poll" else result["inputs"][:2]
    assert seen == ["new", "done"]


def test_a_call_that_waits_for_a_future_leaves_its_executor_free(
    cloudburst: Cloudburst, prefix: str
) -> None:
    dag, keys = cloudburst.dag("ab"), [f"{prefix}{number}" for number in range(40)]
    steps: dict[str, Steps] = {"a": [["get", prefix]]}
    # Each call needs the future of the call behind it.
    for number, key in enumerate(keys):
        call = with_references(dag, {**steps, "b": [["return", key]]}, "b", *keys[number + 1 :][:1])
        call.output_key = key
        cloudburst.submit(call)
    assert cloudburst.result(keys[0]) == keys[0]


def test_a_stalled_commit_holds_up_no_call_and_is_read_once_it_is_visible(
    cloudburst: Cloudburst, prefix: str, tmp_path: Path
) -> None:
    dags = {
        node.name: cloudburst.dag("a", on={"a": number}) for number, node in enumerate(cloudburst.nodes)
    }
    slow, healthy = cloudburst.nodes
    steps: Steps = [["get", prefix], ["put", prefix, 1], *gate(tmp_path)]
    future = cloudburst.submit(dags[slow.name].call({"a": steps}))
    until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
    with stopped(slow.daemon.process):
        (tmp_path / "open").touch()
        for _ in range(3):
            result = cloudburst.run(dags[healthy.name].call({"a": [["get", prefix]]}))
            assert result["read"] == {prefix: None}
    assert isinstance(cloudburst.result(future), dict)
    assert cloudburst.run(dags[healthy.name].call({"a": [["get", prefix]]}))["read"] == {prefix: 1}


def test_a_wait_for_a_reference_ends_at_the_deadline(prefix: str) -> None:
    with running(Installation(), "--deadline", "0.3") as cloudburst:
        dag = cloudburst.dag("ab")
        futures = [
            cloudburst.single([], Reference(prefix)),
            cloudburst.submit(with_references(dag, {}, "a", prefix)),
            cloudburst.submit(with_references(dag, {"a": [["get", prefix]]}, "b", prefix)),
        ]
        for future in futures:
            assert f'the reference "{prefix}" has no value' in error_of(cloudburst.result(future))
