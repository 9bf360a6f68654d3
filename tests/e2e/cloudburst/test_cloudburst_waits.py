"""No call of Cloudburst waits in vain, holds up another one, or gets the answer of another one."""

from __future__ import annotations

import contextlib
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from cloudburst_cluster import (
    FILES,
    PATIENCE_S,
    Cloudburst,
    Dag,
    Installation,
    Reference,
    Steps,
    checkout,
    dump,
    error_of,
    gate,
    running,
    runs,
)
from daemon import until


@pytest.fixture(scope="module", params=["master", "checkout"])
def cloudburst(request: pytest.FixtureRequest) -> Iterator[Cloudburst]:
    installation = checkout() if request.param == "checkout" else Installation()
    with running(installation, "--deadline", str(PATIENCE_S)) as started:
        yield started


def with_references(dag: Dag, steps: dict[str, Steps], letter: str, *keys: str) -> Any:
    call = dag.call(steps)
    call.function_args[dag.name + letter].values.extend(dump(Reference(key)) for key in keys)
    return call


@contextlib.contextmanager
def stopped(process: subprocess.Popen[Any]) -> Iterator[None]:
    """Let a process go on at the end of the block. The block stops it."""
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
        # Each executor takes a later call, so the first one has found its future missing.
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
    cloudburst: Cloudburst, prefix: str, tmp_path: Path
) -> None:
    dag, keys = cloudburst.dag("ab"), [f"{prefix}{number}" for number in range(40)]
    steps: dict[str, Steps] = {"a": [["note", str(tmp_path / "notes")], ["get", prefix]]}
    # Each call needs the future of the call behind it.
    for number, key in enumerate(keys):
        call = with_references(dag, {**steps, "b": [["return", key]]}, "b", *keys[number + 1 :][:1])
        call.output_key = key
        cloudburst.submit(call)
    assert cloudburst.result(keys[0]) == keys[0]
    assert runs(tmp_path / "notes") == len(keys), "a wait is no new try"


def test_a_stalled_commit_holds_up_no_call_and_is_read_once_it_is_visible(
    cloudburst: Cloudburst, prefix: str, tmp_path: Path
) -> None:
    dags = {cloudburst.run(dag.call({}))["ip"]: dag for dag in (cloudburst.dag("a") for _ in range(8))}
    slow, healthy = cloudburst.nodes
    steps: Steps = [
        ["get", prefix],
        ["put", prefix, 1],
        ["stop", slow.daemon.process.pid],
        *gate(tmp_path),
    ]
    with stopped(slow.daemon.process):
        future = cloudburst.submit(dags[slow.name].call({"a": steps}))
        until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
        (tmp_path / "open").touch()
        for _ in range(3):
            result = cloudburst.run(dags[healthy.name].call({"a": [["get", prefix]]}))
            assert result["read"] == {prefix: None}
    assert isinstance(cloudburst.result(future), dict)
    assert cloudburst.run(dags[healthy.name].call({"a": [["get", prefix]]}))["read"] == {prefix: 1}


def test_a_late_response_is_not_taken_for_that_of_the_next_call(
    cloudburst: Cloudburst, tmp_path: Path
) -> None:
    command = cloudburst.installation.command("client", str(FILES / "programs/late_response.py"))
    arguments = [*command, cloudburst.ip, cloudburst.dag("a").name, str(tmp_path / "open")]
    printed = subprocess.check_output(
        arguments, env=cloudburst.environment, text=True, timeout=PATIENCE_S
    )
    assert printed == "None\nTrue\n"


def test_a_wait_for_a_reference_ends_at_the_deadline(prefix: str) -> None:
    with running(Installation(), "--deadline", "0.3") as cloudburst:
        dag = cloudburst.dag("ab")
        futures = [
            cloudburst.single([], Reference(prefix)),
            cloudburst.submit(with_references(dag, {}, "a", prefix)),
            cloudburst.submit(with_references(dag, {"a": [["get", prefix]]}, "b", prefix)),
        ]
        for future in futures:
            assert "has no value after 0.3 s" in error_of(cloudburst.result(future))


@pytest.mark.parametrize("fate", [signal.SIGKILL, signal.SIGSTOP], ids=["ended", "stalled"])
def test_put_object_finds_the_executor_that_is_left(prefix: str, fate: signal.Signals) -> None:
    with running(Installation(), executors=3) as cloudburst:
        program = str(FILES / "programs/put_object.py")
        command = [*cloudburst.installation.command("client", program), cloudburst.ip, prefix]
        for executor in cloudburst.executors()[1:]:
            executor.send_signal(fate)
        printed = subprocess.check_output(
            [*command, "new"], env=cloudburst.environment, text=True, timeout=PATIENCE_S
        )
        assert printed == "True new\n"
