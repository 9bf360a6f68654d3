"""Cloudburst's calls are answered while a sidecar stays dead, and after their executor has restarted."""

from __future__ import annotations

from pathlib import Path

from cloudburst_cluster import PATIENCE_S, Installation, Steps, at_gate, error_of, gate, running, runs
from daemon import until


def node_at_gate(cloudburst, place):
    processes = [executor.pid for executor in cloudburst.executors()]
    return cloudburst.nodes[processes.index(int((place / "arrived").read_text()))]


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
        with at_gate(tmp_path):
            dead = node_at_gate(cloudburst, tmp_path)
            dead.daemon.kill()
        futures += [submit(number) for number in range(1, len(keys))]
        for key, future in zip(keys, futures, strict=True):
            assert isinstance(result := cloudburst.result(future), dict), result
            assert cloudburst.result(key) == 1
        assert dead.name not in {cloudburst.result(cloudburst.single([]))["ip"] for _ in range(4)}
        dead.restart()
        (later := tmp_path / "later").mkdir()
        futures = [cloudburst.single(gate(later)) for _ in range(2)]
        with at_gate(later, calls=2):
            pass
        assert dead.name in {cloudburst.result(future)["ip"] for future in futures}


def test_a_dag_goes_on_after_its_only_executor_has_restarted(prefix: str) -> None:
    with running(Installation(), "--deadline", str(PATIENCE_S), executors=1) as cloudburst:
        dag = cloudburst.dag("ab ac bd cd", special={"d": {"type": 1}})
        call = dag.call({"d": [["count", prefix]]})
        with cloudburst.without_executor(cloudburst.run(call)["process"]):
            future = cloudburst.submit(call)
        for answer in (cloudburst.result(future), cloudburst.run(call)):
            assert isinstance(answer, dict), answer
        assert cloudburst.result(prefix) == 3


def test_an_error_reaches_a_future_through_another_node(tmp_path: Path) -> None:
    with running(Installation(), "--deadline", "1") as cloudburst:
        future = cloudburst.submit(
            cloudburst.dag("a").call({"a": [*gate(tmp_path), ["raise", "no luck"]]})
        )
        with at_gate(tmp_path):
            node_at_gate(cloudburst, tmp_path).daemon.kill()
        assert "no luck" in error_of(cloudburst.result(future))


def test_a_commit_without_a_reply_is_answered_once(prefix: str, tmp_path: Path) -> None:
    with running(Installation(), "--deadline", str(PATIENCE_S)) as cloudburst:
        dag, server = cloudburst.dag("a"), cloudburst.server
        cloudburst.submit_directly(dag.call({"a": [["count", prefix], *gate(tmp_path)]}))
        with at_gate(tmp_path):
            node = node_at_gate(cloudburst, tmp_path)
            names = map(bytes.decode, cloudburst.anna.elements("aft~nodes"))
            (name,) = (name for name in names if node.name in name)
            (incarnation,) = cloudburst.anna.elements(f"aft~n~{name}")
            bucket = f"aft~l~{name}~{incarnation.decode()}~0"
            # The commit lands in one round trip, and is confirmed after the next one.
            server.misbehave(delay_ms=[300, 300])
        until(lambda: prefix.encode() in cloudburst.anna.get(bucket).payload, PATIENCE_S)
        node.daemon.kill()
        server.misbehave()
        assert cloudburst.response()["ip"] == node.name
        assert (cloudburst.result(prefix), runs(tmp_path / "arrived")) == (1, 1)
