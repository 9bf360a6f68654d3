"""One run of a batching function serves the calls that wait for it, and each stays a transaction."""

import pytest

from cloudburst_cluster import PATIENCE_S, Installation, Reference, at_gate, error_of, gate, running


@pytest.fixture(scope="module")
def cloudburst():
    with running(Installation(), "--deadline", str(PATIENCE_S), executors=1) as started:
        yield started


def piled_up(cloudburst, place, calls):
    """Submit calls while the executor is busy, and give their results."""
    cloudburst.single(gate(place))
    with at_gate(place):
        futures = list(map(cloudburst.submit, calls))
    return list(map(cloudburst.result, futures))


@pytest.mark.parametrize("does", ["computes", "writes", "raises"])
def test_each_call_of_a_batch_is_a_transaction(cloudburst, prefix, tmp_path, does):
    dag = cloudburst.dag("a", batching=True)
    second = {"computes": [], "writes": [["count", prefix]], "raises": [["raise", "no luck"]]}[does]
    calls = [dag.call({"a": second if number == 1 else []}, {"a": [number]}) for number in range(8)]
    results = dict(enumerate(piled_up(cloudburst, tmp_path, calls)))
    if does == "raises":
        assert "no luck" in error_of(results.pop(1))
    assert all(result["inputs"] == [number] for number, result in results.items()), results
    if does == "computes":
        assert max(result["batch"] for result in results.values()) > 1
    if does == "writes":
        assert (results[1]["batch"], cloudburst.result(prefix)) == (1, 1)


def test_a_batching_function_gets_lists_for_a_lone_call(cloudburst):
    assert cloudburst.run(cloudburst.dag("a", batching=True).call({}))["batch"] == 1


def test_calls_with_references_get_their_values_and_leave_later_ones_batched(
    cloudburst, prefix, tmp_path
):
    dag = cloudburst.dag("a", batching=True)
    for number in range(8):
        cloudburst.put_object(f"{prefix}{number}", number)
    calls = [dag.call({}, {"a": [Reference(f"{prefix}{number}")]}) for number in range(8)]
    results = piled_up(cloudburst, tmp_path, calls)
    assert [result["inputs"] for result in results] == [[number] for number in range(8)]
    (tmp_path / "later").mkdir()
    later = piled_up(cloudburst, tmp_path / "later", [dag.call({})] * 8)
    assert max(result["batch"] for result in later) > 1


@pytest.mark.parametrize("fields", [{}, {"client_id": "order"}], ids=["no id", "id"])
def test_the_writes_around_a_batch_commit_with_their_own_call(cloudburst, prefix, tmp_path, fields):
    dag, keys = cloudburst.dag("ab bc", batched="b"), [f"{prefix}{number}" for number in range(6)]
    calls = []
    for number, key in enumerate(keys):
        last = ["raise", "no luck"] if number == 2 else ["get", key]
        own = {name: text + key for name, text in fields.items()}
        calls.append(dag.call({"a": [["put", key, number]], "c": [last]}, **own))
    results = piled_up(cloudburst, tmp_path, calls)
    assert "no luck" in error_of(results.pop(2))
    assert cloudburst.store.lww(keys.pop(2)) is None
    assert [result["read"][key] for result, key in zip(results, keys, strict=True)] == [0, 1, 3, 4, 5]
    assert list(map(cloudburst.result, keys)) == [0, 1, 3, 4, 5]


@pytest.mark.parametrize("links", ["ac", "ac b", "ac bc"])
def test_no_call_is_lost_in_the_batches_of_a_last_sink(cloudburst, prefix, tmp_path, links):
    dag, keys = cloudburst.dag(links, batched="c"), [f"{prefix}{number}" for number in range(20)]
    results = piled_up(
        cloudburst, tmp_path, [dag.call({"a": [["count", key], ["return", key]]}) for key in keys]
    )
    assert [result["inputs"][0] for result in results] == keys
    assert all("batch" in result for result in results)
    assert list(map(cloudburst.result, keys)) == [1] * len(keys)


def test_the_calls_of_a_batch_share_no_referenced_object(cloudburst, prefix, tmp_path):
    dag = cloudburst.dag("a", batching=True)
    cloudburst.put_object(prefix, [0] * 600_000)
    call = dag.call({"a": [["count in input"]]}, {"a": [Reference(prefix)]})
    assert piled_up(cloudburst, tmp_path, [call] * 5) == [1] * 5


def test_a_batch_leaves_each_call_its_own_number_of_arguments(cloudburst, tmp_path):
    dag = cloudburst.dag("a", batching=True)
    calls = [dag.call({}, {"a": range(count)}) for count in (1, 0, 2, 1)]
    assert [result["inputs"] for result in piled_up(cloudburst, tmp_path, calls)] == [
        [0],
        [],
        [0, 1],
        [0],
    ]
