"""Callers that repeat a long call or wait for it, and futures with a lifetime."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from cloudburst_cluster import (
    FILES,
    PATIENCE_S,
    Cloudburst,
    Installation,
    Steps,
    error_of,
    gate,
    running,
    runs,
)
from cloudburst_stores import only_anna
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
        "b": [*gate(tmp_path), ["hold the interpreter", 5]],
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


def test_a_duplicate_does_not_wait_for_a_dead_executor(prefix: str, tmp_path: Path) -> None:
    with running(Installation(), "--deadline", "3600") as cloudburst:
        dag, notes = cloudburst.dag("ab"), tmp_path / "notes"
        process = cloudburst.run(dag.call({}))["process"]
        call = dag.call(
            {"a": [["note", str(notes)], ["count", prefix]], "b": gate(tmp_path)}, client_id="one"
        )
        cloudburst.submit(call)
        until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
        cloudburst.submit(call)
        next(one for one in cloudburst.executors() if one.pid == process).kill()
        until(lambda: runs(notes) == 2, PATIENCE_S)


@pytest.mark.parametrize("how", ["option", "argument"])
def test_a_direct_call_can_wait_for_longer_than_a_second(cloudburst: Cloudburst, how: str) -> None:
    options = ["--response-timeout", str(PATIENCE_S)] if how == "option" else []
    program = [str(FILES / "programs/slow_response.py"), cloudburst.ip, cloudburst.dag("a").name, how]
    command = cloudburst.installation.command("client", *options, *program)
    printed = subprocess.check_output(command, env=cloudburst.environment, text=True, timeout=PATIENCE_S)
    assert printed == "slow\n"


@only_anna
def test_the_scheduler_lists_its_dags_for_a_fill(cloudburst: Cloudburst) -> None:
    key = f"dags/{cloudburst.dag('a').name}"
    assert cloudburst.store.lww(key)
    assert key.encode() in cloudburst.store.elements("aft-cloudburst/dags")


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

        def submit(amount, key, **fields):
            cloudburst.submit(
                dag.call({"a": [["return", amount]]}, client_id="one", output_key=key, **fields)
            )

        submit(30, prefix)
        assert cloudburst.result(prefix) == 30
        # Duplicates run in their order, so the later answer shows that the earlier call has ended.
        submit(31, prefix)
        submit(30, prefix, consistency=1)
        submit(31, prefix + "refused")
        assert "other arguments" in error_of(cloudburst.result(prefix + "refused"))
        assert cloudburst.result(prefix) == 30
        for node in cloudburst.nodes:
            node.daemon.kill()
        submit(30, prefix)
        submit(30, prefix + "in doubt")
        until(lambda: cloudburst.logs().count("gave up") >= 2, PATIENCE_S)
        for node in cloudburst.nodes:
            node.restart()
        assert "may have taken effect" in error_of(cloudburst.result(prefix + "in doubt"))
        assert cloudburst.result(prefix) == 30


def test_a_continuation_without_a_dag_fails_only_its_call(prefix):
    with running(Installation(), "--deadline", "1") as cloudburst:
        dag = cloudburst.dag("a")
        call = dag.call({"a": [["count", prefix]]}, continuation={"name": "misspelt"})
        assert "'misspelt'" in error_of(cloudburst.run(call))
        assert cloudburst.run(dag.call({"a": [["get", prefix]]}))["read"] == {prefix: 1}
