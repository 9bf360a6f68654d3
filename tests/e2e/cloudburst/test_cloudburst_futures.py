"""Each call has a future of its own, and its output key is one more put of its commit."""

import math

import pytest

from cloudburst_cluster import PATIENCE_S, Installation, Reference, at_gate, error_of, gate, running
from daemon import until


@pytest.fixture(scope="module")
def cloudburst():
    with running(Installation(), "--deadline", str(PATIENCE_S)) as started:
        yield started


@pytest.fixture(params=["DAG", "function"])
def submit(cloudburst, prefix, request):
    """Submits steps, with `prefix` as their output key."""
    if request.param == "function":
        return lambda steps: cloudburst.single(steps, response_key=prefix)
    dag = cloudburst.dag("ab")
    return lambda steps: cloudburst.submit(dag.call({"b": steps}, output_key=prefix))


def test_a_future_never_has_the_result_of_an_earlier_call(cloudburst, submit, prefix, tmp_path):
    first = submit([["return", 1]])
    assert cloudburst.result(first) == 1
    second = submit([*gate(tmp_path), ["return", 5]])
    with at_gate(tmp_path):
        assert (cloudburst.store.lww(second), cloudburst.result(prefix)) == (None, 1)
    assert [cloudburst.result(key) for key in (second, prefix, first)] == [5, 5, 1]


def test_an_error_goes_only_to_the_future(cloudburst, submit, prefix):
    assert "no luck" in error_of(cloudburst.result(submit([["raise", "no luck"]])))
    assert cloudburst.store.lww(prefix) is None
    cloudburst.result(submit([["return", "report"]]))
    assert "no luck" in error_of(cloudburst.result(submit([["raise", "no luck"]])))
    assert cloudburst.result(prefix) == "report"


def test_only_the_future_of_a_call_with_an_output_key_expires_by_default(cloudburst, submit, prefix):
    spare = [submit([["return", 1]]), submit([["raise", "no luck"]])]
    lasting = cloudburst.single([])
    for future in *spare, lasting:
        cloudburst.stored(future)
    client = cloudburst.nodes[0].client
    until(lambda: all(client.get_many([*spare, lasting, prefix]).values()), PATIENCE_S)
    assert all(0 < client.ttl(future) <= 24 * 3600 for future in spare)
    assert [client.ttl(key) for key in (lasting, prefix)] == [math.inf] * 2


def test_scripts_and_calls_read_the_future_of_a_call_without_writes(cloudburst):
    for future in cloudburst.submit(cloudburst.dag("ab").call({})), cloudburst.single([]):
        result = cloudburst.result(future)
        assert cloudburst.result(cloudburst.single([], Reference(future)))["inputs"] == [result]
        for node in cloudburst.nodes:
            assert node.client.get(future, fresh=True) == cloudburst.stored(future).value


def test_a_repeated_call_fills_an_empty_output_key_and_leaves_a_newer_value(cloudburst, prefix):
    dag = cloudburst.dag("a")

    def run(key):
        return cloudburst.run(dag.call({"a": [["return", 30]]}, client_id="order", output_key=key))

    assert run(prefix) == 30
    cloudburst.put_object(prefix, "newer")
    assert (run(prefix), cloudburst.result(prefix)) == (30, "newer")
    assert run(prefix + "new") == 30
    assert cloudburst.store.lww(prefix + "new")
