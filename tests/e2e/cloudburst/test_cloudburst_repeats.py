"""Callers that repeat a long call, and futures with a lifetime."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from cloudburst_cluster import (
    PATIENCE_S,
    Cloudburst,
    Installation,
    Steps,
    error_of,
    gate,
    running,
    runs,
)
from daemon import until


@pytest.fixture(scope="module")
def cloudburst() -> Iterator[Cloudburst]:
    with running(Installation(), "--deadline", str(PATIENCE_S)) as started:
        yield started


@pytest.mark.parametrize("slow", ["a", "b"])
def test_duplicates_wait_for_the_first_call(
    cloudburst: Cloudburst, prefix: str, tmp_path: Path, slow: str
) -> None:
    dag, notes = cloudburst.dag("ab"), tmp_path / "notes"
    steps: dict[str, Steps] = {"a": [["note", str(notes)], ["count", prefix]], "b": []}
    steps[slow] = [*steps[slow], *gate(tmp_path)]
    try:
        futures = [cloudburst.submit(dag.call(steps, client_id="one"))]
        until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
        futures += [cloudburst.submit(dag.call(steps, client_id="one")) for _ in range(5)]
    finally:
        (tmp_path / "open").touch()
    first, *others = (cloudburst.result(future) for future in futures)
    assert all(result == first for result in others)
    assert (cloudburst.result(prefix), runs(notes)) == (1, 1)


def test_duplicates_wait_for_an_executor_that_is_too_busy_to_report(
    cloudburst: Cloudburst, prefix: str, tmp_path: Path
) -> None:
    dag, notes = cloudburst.dag("ab"), tmp_path / "notes"
    steps: dict[str, Steps] = {
        "a": [["note", str(notes)], ["count", prefix]],
        "b": [*gate(tmp_path), ["hold the interpreter", 3]],
    }
    futures = [cloudburst.submit(dag.call(steps, client_id="one")) for _ in range(3)]
    (tmp_path / "open").touch()
    first, *others = (cloudburst.result(future) for future in futures)
    assert (others, cloudburst.result(prefix), runs(notes)) == ([first, first], 1, 1)


def test_a_duplicate_runs_after_a_first_call_that_has_failed(
    cloudburst: Cloudburst, tmp_path: Path
) -> None:
    dag = cloudburst.dag("ab")
    failing = cloudburst.submit(
        dag.call({"b": [*gate(tmp_path), ["raise", "no luck"]]}, client_id="one")
    )
    second = cloudburst.submit(dag.call({"b": [["return", 2]]}, client_id="one"))
    (tmp_path / "open").touch()
    assert "no luck" in error_of(cloudburst.result(failing))
    assert cloudburst.result(second) == 2


def test_duplicates_do_not_wait_for_a_dead_executor(cloudburst, prefix, tmp_path):
    call = cloudburst.dag("ab").call({"a": [["count", prefix]], "b": gate(tmp_path)}, client_id="one")
    futures = [cloudburst.submit(call)]
    until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
    futures.append(cloudburst.submit(call))
    with cloudburst.without_executor(int((tmp_path / "arrived").read_text())):
        (tmp_path / "open").touch()
        first, second = map(cloudburst.result, futures)
    assert (first["name"], second, cloudburst.result(prefix)) == ("b", first, 1)


def test_a_future_expires_and_an_output_key_stays(prefix: str) -> None:
    with running(Installation(), of_scheduler=("--future-lifetime", "5")) as cloudburst:
        dag = cloudburst.dag("ab")
        assert cloudburst.run(dag.call({"b": [["return", 1]]}, output_key=prefix + "output")) == 1
        futures = []
        for submit in (
            lambda: cloudburst.submit(dag.call({"a": [["put", prefix, 2]]})),
            lambda: cloudburst.submit(dag.call({"a": [["raise", "no luck"]]})),
            lambda: cloudburst.single([]),
        ):
            futures.append(submit())
            cloudburst.stored(futures[-1])
        until(lambda: not any(map(cloudburst.store.lww, futures)), PATIENCE_S)
        assert (cloudburst.result(prefix + "output"), cloudburst.result(prefix)) == (1, 2)


def test_a_duplicate_that_fails_leaves_the_result_of_its_id(prefix):
    with running(Installation(), "--deadline", "1") as cloudburst:
        dag = cloudburst.dag("a")

        def call(amount, **fields):
            return dag.call({"a": [["return", amount]]}, client_id="one", output_key=prefix, **fields)

        assert cloudburst.run(call(30)) == 30
        assert "other arguments" in error_of(cloudburst.run(call(31)))
        assert "causal" in error_of(cloudburst.run(call(30, consistency=1)))
        # The duplicate is stored, and then cannot run before the outage.
        for executor in cloudburst.executors():
            executor.send_signal(signal.SIGSTOP)
        during_outage = cloudburst.submit(call(30))
        for node in cloudburst.nodes:
            node.daemon.kill()
        for executor in cloudburst.executors():
            executor.send_signal(signal.SIGCONT)
        for node in cloudburst.nodes:
            node.restart()
        # An ordinary error would say that the id is unused.
        result = cloudburst.result(during_outage)
        assert result == 30 or "taken effect" in error_of(result)
        assert cloudburst.result(prefix) == 30


def test_a_continuation_without_a_dag_fails_only_its_call(cloudburst, prefix):
    dag = cloudburst.dag("a")
    call = dag.call({"a": [["count", prefix]]}, continuation={"name": "misspelt"})
    assert "misspelt" in error_of(cloudburst.run(call))
    assert cloudburst.run(dag.call({"a": [["get", prefix]]}))["read"] == {prefix: 1}
