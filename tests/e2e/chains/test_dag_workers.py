"""`aft.dag` on three nodes, with a worker beside each, while workers and sidecars die."""

from __future__ import annotations

import contextlib
import functools
import random
import re
import signal
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import aft
import pytest
from aft import dag
from aft.dag.http import Workers

import dag_functions
from cluster import Cluster, Node
from daemon import until
from dag_functions import PATIENCE_S, add, check_diamond, diamond, read
from dag_workers import SECRET, Worker


@pytest.fixture
def workers(cluster: Cluster) -> Iterator[dict[Node, Worker]]:
    with contextlib.ExitStack() as stack:
        yield {node: stack.enter_context(Worker("dag_functions", node.daemon.ipc)) for node in cluster}


@pytest.fixture
def platform(workers: dict[Node, Worker]) -> Iterator[Workers]:
    with Workers([worker.url for worker in workers.values()], SECRET) as made:
        yield made


def kill_worker(node: Node, worker: Worker) -> None:
    worker.process.kill()


def kill_sidecar(node: Node, worker: Worker) -> None:
    node.daemon.kill()


def restart_sidecar(node: Node, worker: Worker) -> None:
    node.restart()


def end_worker(node: Node, worker: Worker) -> None:
    worker.process.terminate()


@pytest.mark.parametrize("strike", [kill_worker, kill_sidecar, restart_sidecar, end_worker])
def test_each_function_takes_effect_once(
    strike: Callable[[Node, Worker], None],
    cluster: Cluster,
    workers: dict[Node, Worker],
    place: Path,
    prefix: str,
) -> None:
    mark = place / "mark"
    # The sidecar of the plan has no worker, so that the test never strikes it.
    with (
        Workers([workers[node].url for node in cluster.nodes[1:]], SECRET) as two,
        ThreadPoolExecutor() as thread,
    ):
        run = functools.partial(dag.run, on=two, client=cluster[0].client, id=prefix)
        running = thread.submit(run, diamond, prefix, "add_and_wait", str(mark))
        until(mark.exists, PATIENCE_S)
        node = next(node for node in cluster if mark.read_text() == node.name)
        strike(node, workers[node])
        (place / "mark.go").touch()
        result = running.result()
    check_diamond(cluster[0].client, prefix, result)
    if strike is end_worker:
        assert workers[node].process.wait(PATIENCE_S) == 0
    assert result.attempts == 1, "only the lost function runs again"


def test_a_stopped_worker_is_given_up_and_avoided(
    cluster: Cluster, workers: dict[Node, Worker], platform: Workers, prefix: str
) -> None:
    workers[cluster[0]].process.send_signal(signal.SIGSTOP)

    def plan() -> list[str]:
        # Each try would come to the stopped worker, if all workers got calls in turn.
        return [dag.call(add, prefix).result() for _ in workers]

    result = dag.run(plan, on=platform, client=cluster[0].client, timeout=3)
    assert cluster[0].name not in result.value
    workers[cluster[0]].process.send_signal(signal.SIGCONT)
    assert read(cluster[0].client, [prefix], result) == {prefix: b"3"}


def test_a_branch_that_is_joined_nowhere_is_named(cluster: Cluster, prefix: str) -> None:
    nodes = []

    @dag.function
    def forgotten(txn: aft.Transaction) -> None:
        nodes.append(add(txn, f"{prefix}forgotten"))

    def plan() -> dag.Branch[str]:
        dag.call(forgotten)
        return dag.call(add, prefix)

    with pytest.raises(dag.UnjoinedBranch) as raised:
        dag.run(plan, on=dag.Local(cluster[1].client, cluster[2].client), client=cluster[0].client)
    assert re.search(rf"forgotten \(call 1\) on node {re.escape(nodes[-1])}$", raised.value.message)
    cluster.wait_until_idle()
    assert cluster[0].client.get(prefix) is None


def test_of_deliveries_to_all_nodes_at_once_one_counts(cluster: Cluster, prefix: str) -> None:
    handlers = [dag.Handler(dag_functions, client=node.client) for node in cluster]
    runs = []

    def invoke(event: object) -> object:
        with ThreadPoolExecutor() as threads:
            responses = list(threads.map(lambda handler: handler(event), handlers))
        runs.append(sum("value" in response for response in responses))
        return max(responses, key=lambda response: "value" in response)

    with dag.Invoker(invoke) as platform:
        for _ in range(4):
            result = dag.run(lambda: dag.call(add, prefix), on=platform, client=cluster[0].client)
    assert max(runs) == len(handlers)
    assert read(cluster[0].client, [prefix], result) == {prefix: b"4"}


def test_a_dag_that_loses_to_a_rival_returns_the_value_of_the_rival(
    cluster: Cluster, prefix: str
) -> None:
    def plan() -> dag.Branch[str]:
        dag.call(add, prefix).result()
        dag.run(lambda: dag.call(add, prefix), client=cluster[2].client, id=prefix)
        return dag.call(add, prefix)

    with dag.Invoker(dag.Handler(add, client=cluster[1].client)) as platform:
        result = dag.run(plan, on=platform, client=cluster[0].client, id=prefix)
    assert (result.replayed, result.value) == (True, cluster[2].name)
    assert result.token is not None


@dag.function
def check_and_write(txn: aft.Transaction, key: str, *earlier: list[str]) -> list[str]:
    """Returns the keys that this function and all functions before it have written."""
    keys = sorted({one for keys in earlier for one in keys})
    assert txn.get_many(keys) == {one: one.encode() for one in keys}
    txn.put(key, key.encode())
    return [*keys, key]


def test_dags_of_any_shape_see_and_commit_all_writes(cluster: Cluster, prefix: str) -> None:
    dice, clients = random.Random(1), [node.client for node in cluster]

    class Anywhere:
        def start(self, task: dag.Task) -> Future[dag.Reply]:
            return threads.submit(task.run, dice.choice(clients))

    def plan(keys: list[str]) -> list[dag.Branch[Any]]:
        branches: list[dag.Branch[Any]] = []
        for key in keys:
            inputs = dice.sample(branches, min(dice.randrange(4), len(branches)))
            branches.append(dag.call(check_and_write, key, *inputs))
        return branches

    with ThreadPoolExecutor(8) as threads:
        for number in range(20):
            keys = [f"{prefix}{number}/{call}" for call in range(12)]
            result = dag.run(plan, keys, on=Anywhere(), client=dice.choice(clients))
            assert read(dice.choice(clients), keys, result) == {key: key.encode() for key in keys}
