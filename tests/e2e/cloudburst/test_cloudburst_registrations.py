"""A call runs one registration of each function, and a DAG takes no key from its user."""

import pytest

from cloudburst_cluster import PATIENCE_S, Installation, at_gate, error_of, gate, messages, running


@pytest.fixture(scope="module")
def cloudburst():
    with running(Installation(), "--deadline", str(PATIENCE_S), executors=1) as started:
        yield started


def restart_executor(cloudburst):
    """Make the executor forget its functions."""
    with cloudburst.without_executor(cloudburst.executors()[0].pid):
        pass


def test_a_dag_keeps_its_code_until_it_is_registered_again(cloudburst, tmp_path):
    dag = cloudburst.dag("ab")
    future = cloudburst.submit(dag.call({"a": gate(tmp_path)}))
    with at_gate(tmp_path):
        for letter in dag.letters:
            cloudburst.function(dag.function(letter), "functions.renewed")
        restart_executor(cloudburst)
    for result in cloudburst.result(future), cloudburst.run(dag.call({})):
        assert (result["name"], result["inputs"][0]["name"]) == ("b", "a")
    assert cloudburst.result(cloudburst.single([], name=dag.function("a"))) == "renewed"
    cloudburst.delete(dag)
    assert cloudburst.register_again(dag)
    assert cloudburst.run(dag.call({})) == "renewed"


def test_a_call_of_a_function_keeps_its_code_in_a_retry(cloudburst, tmp_path):
    name = cloudburst.function()
    earlier = cloudburst.single([*gate(tmp_path), ["return", "first"]], name=name)
    with at_gate(tmp_path):
        cloudburst.function(name, "functions.renewed")
        later = cloudburst.single([], name=name)
        restart_executor(cloudburst)
    assert [cloudburst.result(earlier), cloudburst.result(later)] == ["first", "renewed"]


def test_a_dag_and_a_key_may_have_one_name(cloudburst):
    dag = cloudburst.dag("a")
    assert cloudburst.store.lww(dag.name) is None
    cloudburst.put_object(dag.name, "mine")
    cloudburst.delete(dag)
    assert cloudburst.register_again(dag)
    cloudburst.restart_scheduler()
    assert cloudburst.run(dag.call({"a": [["get", dag.name]]}))["read"] == {dag.name: "mine"}


def test_a_constructor_runs_once_for_each_registration_and_outside_of_the_call(cloudburst, prefix):
    # The pickle of the pair `(functions.Model, (prefix,))`.
    pair = messages().Value(body=f"(cfunctions\nModel\n(V{prefix}\ntt.".encode())
    for registrations in (1, 2):
        assert cloudburst.register(messages().Function(name=prefix, body=pair.SerializeToString()))
        error_of(cloudburst.result(cloudburst.single([["raise", "no luck"]], name=prefix)))
        assert cloudburst.result(cloudburst.single([], name=prefix))["calls"] == 2
        assert cloudburst.result(prefix) == registrations


def test_a_function_that_cannot_be_loaded_fails_only_its_calls(cloudburst):
    name = cloudburst.function(code="missing_module.function")
    assert "missing_module" in error_of(cloudburst.result(cloudburst.single([], name=name)))
    cloudburst.function(name)
    assert cloudburst.result(cloudburst.single([["return", 1]], name=name)) == 1
