"""Cloudburst's calls are answered while a sidecar stays dead, and an upgrade repeats none."""

from __future__ import annotations

import hashlib
import json
import time
from pathlib import Path

import pytest

from cloudburst_cluster import PATIENCE_S, Installation, Steps, dump, error_of, gate, running, runs
from daemon import until
from wire import ABORTED, COMMITTED


def test_calls_go_on_without_a_dead_sidecar(prefix: str, tmp_path: Path) -> None:
    with running(Installation(), "--deadline", str(PATIENCE_S)) as cloudburst:
        dags, name = [cloudburst.dag("ab"), cloudburst.dag("ac bc")], cloudburst.function()
        keys = [f"{prefix}{number}" for number in range(9)]

        def submit(number: int, *more: list[object]) -> str:
            steps: Steps = [["count", keys[number]], *more]
            if number % 3 == 2:
                return cloudburst.single(steps, name=name)
            return cloudburst.submit(dags[number % 3].call({"a": steps, "b": [["get", prefix]]}))

        futures = [submit(0, *map(list, gate(tmp_path)))]
        until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
        cloudburst.nodes[1].daemon.kill()
        (tmp_path / "open").touch()
        futures += [submit(number) for number in range(1, len(keys))]
        for key, future in zip(keys, futures, strict=True):
            assert isinstance(result := cloudburst.result(future), dict), result
            assert cloudburst.result(key) == 1
        assert {cloudburst.result(cloudburst.single([]))["ip"] for _ in range(4)} == {
            cloudburst.nodes[0].name
        }
        cloudburst.nodes[1].restart()
        until(
            lambda: cloudburst.result(cloudburst.single([]))["ip"] == cloudburst.nodes[1].name,
            PATIENCE_S,
        )


@pytest.mark.parametrize(
    ("links", "conditional", "lost"),
    [("ab", "", "b"), ("ac bc", "", "a"), ("ab ac bd cd", "d", "d")],
    ids=["sink", "first source", "conditional join"],
)
def test_a_dag_goes_on_after_an_executor_has_restarted(
    prefix: str, links: str, conditional: str, lost: str
) -> None:
    with running(Installation(), "--deadline", str(PATIENCE_S)) as cloudburst:
        dag = cloudburst.dag(links, special={letter: {"type": 1} for letter in conditional})
        result = cloudburst.run(dag.call({}))
        [process] = (one["process"] for one in [result, *result["inputs"]] if one["name"] == lost)
        call = dag.call({lost: [["count", prefix]]})
        with cloudburst.without_executor(process):
            # The scheduler then knows that the connection has closed, and keeps the schedule.
            time.sleep(0.5)
            future = cloudburst.submit(call)
        for answer in (cloudburst.result(future), cloudburst.run(call)):
            assert isinstance(answer, dict), answer
        assert cloudburst.result(prefix) == 2


def test_an_error_reaches_a_future_through_another_node(prefix: str) -> None:
    with running(Installation(), "--deadline", "0.3") as cloudburst:
        dags = [cloudburst.dag("a"), cloudburst.dag("a")]
        cloudburst.nodes[1].daemon.kill()
        results = [cloudburst.run(dag.call({"a": [["raise", "no luck"]]})) for dag in dags]
        assert all("no luck" in error_of(result) for result in results)


def test_a_commit_without_a_reply_is_answered_once(prefix: str, tmp_path: Path) -> None:
    with running(Installation(), "--deadline", str(PATIENCE_S)) as cloudburst:
        dag, server = cloudburst.dag("a"), cloudburst.server
        home = cloudburst.run(dag.call({}))["ip"]
        node = next(node for node in cloudburst.nodes if node.name == home)
        call = dag.call({"a": [["count", prefix], *gate(tmp_path)]})
        cloudburst.submit_directly(call)
        until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
        (name,) = (
            one.decode() for one in cloudburst.store.elements("aft~nodes") if home.encode() in one
        )
        (incarnation,) = cloudburst.store.elements(f"aft~n~{name}")
        bucket = f"aft~l~{name}~{incarnation.decode()}~0"
        # The commit lands in one round trip, and is confirmed after the next one.
        server.misbehave(delay_ms=[300, 300])
        (tmp_path / "open").touch()
        until(lambda: prefix.encode() in cloudburst.store.get(bucket).payload, PATIENCE_S)
        node.daemon.kill()
        server.misbehave()
        assert cloudburst.response()["ip"] == home
        assert (cloudburst.result(prefix), runs(tmp_path / "arrived")) == (1, 1)


def test_a_call_of_release_0_2_0_is_replayed(prefix: str) -> None:
    with running(Installation()) as cloudburst:
        dag, raw = cloudburst.dag("a"), cloudburst.nodes[0].raw
        for client_id, aborted in [("at once", 0), ("after an abort", 1)]:
            name = (
                "cloudburst-"
                + hashlib.sha256(json.dumps(["dag", dag.name, client_id]).encode()).hexdigest()[:32]
            )
            if aborted:
                assert raw.commit(f"{name}-0").status == ABORTED
            attempt = raw.start(f"{name}-{aborted}").id
            raw.put({f"_aft.cloudburst/{name}": dump(client_id).SerializeToString()}, attempt)
            assert raw.commit(attempt).status == COMMITTED
            for node in cloudburst.nodes:
                until(
                    lambda node=node, name=name: node.raw.get([f"_aft.cloudburst/{name}"]).popitem()[1]
                )  # type: ignore[misc]
            assert (
                cloudburst.run(dag.call({"a": [["raise", "ran again"]]}, client_id=client_id))
                == client_id
            )
