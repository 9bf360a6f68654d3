"""Where functions run: on an executor with a GPU, and on the node that has read their argument."""

import pytest

from cloudburst_cluster import PATIENCE_S, Installation, Reference, at_gate, gate, running


@pytest.fixture(scope="module")
def cloudburst():
    """The last executor has a GPU."""
    options = "--deadline", str(PATIENCE_S)
    with running(Installation(), *options, executors=3, gpus=[2], can_place=True) as started:
        yield started


def test_only_gpu_functions_run_on_the_executor_with_a_gpu(cloudburst):
    *others, with_gpu = (executor.pid for executor in cloudburst.executors())
    dag = cloudburst.dag("ab", special={"b": {"gpu": True}})
    futures = [cloudburst.submit(dag.call({"a": [["compute", 0.02]]})) for _ in range(20)]
    results = list(map(cloudburst.result, futures))
    assert {result["process"] for result in results} == {with_gpu}
    assert {result["inputs"][0]["process"] for result in results} <= set(others)


def test_a_gpu_function_waits_for_its_executor_and_holds_up_no_other_call(cloudburst, tmp_path):
    dag = cloudburst.dag("a", gpu=True)
    futures = [cloudburst.submit(dag.call({"a": gate(tmp_path)}))]
    with at_gate(tmp_path):
        # These are more than the scheduler admits for its executors.
        futures += [cloudburst.submit(dag.call({})) for _ in range(60)]
        assert cloudburst.result(cloudburst.single([["return", "meanwhile"]])) == "meanwhile"
    assert {cloudburst.result(future)["process"] for future in futures} == {
        cloudburst.executors()[2].pid
    }


def test_an_executor_with_a_gpu_runs_any_function_if_it_is_alone():
    with running(Installation(), executors=1, gpus=[0]) as cloudburst:
        assert cloudburst.result(cloudburst.single([["return", 1]])) == 1


def test_a_call_prefers_the_node_that_has_read_its_reference(cloudburst, prefix):
    keys = {node.name: f"{prefix}{node.name}" for node in cloudburst.nodes}
    for number, key in enumerate(keys.values()):
        cloudburst.put_object(key, [0] * 600_000)
        reader = cloudburst.dag("a", on={"a": number})
        cloudburst.run(reader.call({"a": [["count in input"]]}, {"a": [Reference(key)]}))
    dag = cloudburst.dag("a")
    for node, key in [*keys.items()] * 3:
        assert cloudburst.run_directly(dag.call({}, {"a": [Reference(key)]}))["ip"] == node
