"""A script beside Cloudburst reads and updates its values, and a function deletes keys."""

import aft
import pytest

from cloudburst_cluster import PATIENCE_S, Installation, Reference, error_of, running
from daemon import until


@pytest.fixture(scope="module")
def cloudburst():
    how = {"of_sidecars": ["--anna-isolation"], "of_executors": ["--outside-prefix", "outside/"]}
    with running(Installation(), "--deadline", str(PATIENCE_S), **how) as started:
        yield started


@pytest.fixture
def script(cloudburst):
    with aft.Client(cloudburst.nodes[0].daemon.ipc, codec=aft.CLOUDBURST, deadline=60) as client:
        yield client


def call(cloudburst, *steps):
    return cloudburst.result(cloudburst.single(steps))


def read(cloudburst, key):
    value = call(cloudburst, ["get", key])["read"][key]
    return sorted(value) if isinstance(value, list) else value


@pytest.mark.parametrize("value", [7, "Zürich", {"lamps": (1.5, None)}, frozenset({1})])
def test_a_script_and_a_function_read_each_others_values(cloudburst, script, prefix, value):
    script.put(prefix + "script", value)
    until(lambda: read(cloudburst, prefix + "script") == value, PATIENCE_S)
    call(cloudburst, ["put", prefix + "function", value])
    until(lambda: script.get(prefix + "function") == value, PATIENCE_S)


def test_a_script_and_calls_count_exactly(cloudburst, script, prefix):
    futures = []
    for _ in range(20):
        futures.append(cloudburst.single([["count", prefix]]))
        script.run(lambda txn: txn.put(prefix, (txn.get(prefix) or 0) + 1), isolation="update-atomic")
    assert all(isinstance(cloudburst.result(future), dict) for future in futures)
    until(lambda: script.get(prefix) == 40, PATIENCE_S)


@pytest.mark.parametrize("stored", [b"30", b"hi"])
def test_the_error_of_a_foreign_value_names_the_key_and_the_remedy(cloudburst, script, prefix, stored):
    cloudburst.nodes[0].client.put(prefix, stored)
    until(lambda: all(node.client.get(prefix) for node in cloudburst.nodes), PATIENCE_S)
    remedy = f"the value of {prefix!r} is not in Cloudburst's format; write it with put_object"
    assert remedy in error_of(call(cloudburst, ["get", prefix]))
    assert remedy in error_of(cloudburst.result(cloudburst.single([], Reference(prefix))))
    assert remedy in cloudburst.python("connection.get_object(sys.argv[2])", prefix).stderr
    with pytest.raises(aft.InvalidRequest, match="not in Cloudburst's format"):
        script.get(prefix)


def test_a_deletion_is_part_of_the_transaction(cloudburst, prefix):
    cloudburst.put_object(prefix, 1)
    dag = cloudburst.dag("ab")
    assert error_of(cloudburst.run(dag.call({"a": [["delete", prefix]], "b": [["raise", "no"]]})))
    assert read(cloudburst, prefix) == 1
    result = cloudburst.run(
        dag.call({"a": [["delete", prefix], ["get", prefix]], "b": [["get", prefix]]})
    )
    assert result["read"] == result["inputs"][0]["read"] == {prefix: None}
    assert read(cloudburst, prefix) is None
    assert cloudburst.store.lww(prefix) is None
    call(cloudburst, ["delete", [prefix, prefix + "missing"]], ["put", prefix, 2])
    assert read(cloudburst, prefix) == cloudburst.result(prefix) == 2


def test_only_one_call_takes_a_value_that_it_deletes(cloudburst, prefix):
    cloudburst.put_object(prefix, "ticket")
    futures = [
        cloudburst.single([["get", prefix], ["compute", 0.1], ["delete", prefix]]) for _ in range(6)
    ]
    assert [cloudburst.result(future)["read"][prefix] for future in futures].count("ticket") == 1


def test_a_deletion_outside_of_the_transaction_stays(cloudburst, prefix):
    key = "outside/" + prefix
    cloudburst.put_object(key, 1)
    assert error_of(call(cloudburst, ["delete", key], ["raise", "no"]))
    assert read(cloudburst, key) is None


def on_a_set(cloudburst, key, first, second, in_two_functions):
    call(cloudburst, ["put", key, {1}])
    step = {"get": ["get", key], "add": ["put", key, {2}], "delete": ["delete", key]}
    a, b = ([step[name] for name in names.split()] for names in (first, second))
    return cloudburst.run(
        cloudburst.dag("ab").call({"a": a, "b": b} if in_two_functions else {"b": a + b})
    )


@pytest.mark.parametrize("in_two_functions", [False, True])
@pytest.mark.parametrize(
    ("first", "second"), [("delete", "get"), ("get delete", "get"), ("get add", "delete get")]
)
def test_a_deletion_ends_a_set(cloudburst, prefix, first, second, in_two_functions):
    result = on_a_set(cloudburst, prefix, first, second, in_two_functions)
    assert result["read"][prefix] is read(cloudburst, prefix) is None
    call(cloudburst, ["put", prefix, {3}])
    assert read(cloudburst, prefix) == [3]


@pytest.mark.parametrize("in_two_functions", [False, True])
def test_a_call_can_begin_a_new_set_under_a_key_that_it_has_deleted(
    cloudburst, prefix, in_two_functions
):
    result = on_a_set(cloudburst, prefix, "delete", "add get", in_two_functions)
    assert result["read"][prefix] == read(cloudburst, prefix) == [2]
