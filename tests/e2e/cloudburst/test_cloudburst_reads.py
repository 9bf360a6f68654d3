"""What a function's gets give: repeatable values, its own puts, and keys that appear meanwhile."""

import pytest

from cloudburst_cluster import PATIENCE_S, Installation, at_gate, dump, error_of, gate, running
from daemon import until

DEADLINE_S = 3


@pytest.fixture(scope="module")
def cloudburst():
    with running(Installation(), executors=1, of_executors=["--deadline", str(DEADLINE_S)]) as started:
        yield started


def read(cloudburst, key, *before):
    return cloudburst.result(cloudburst.single([*before, ["get", key]]))["read"][key]


@pytest.mark.parametrize("size", [1, 2 << 20], ids=["small", "large"])
def test_a_second_get_gives_the_same_value(cloudburst, prefix, tmp_path, size):
    cloudburst.put_object(prefix, "o" * size)
    future = cloudburst.single([["get", prefix], *gate(tmp_path), ["get", prefix]])
    with at_gate(tmp_path):
        cloudburst.put_object(prefix, "new")
    assert cloudburst.result(future)["read"] == {prefix: "o" * size}
    assert read(cloudburst, prefix) == "new"


def test_a_get_gives_a_put_that_has_left_the_executor(cloudburst, prefix):
    cloudburst.put_object(prefix, "old")
    large = ["put", prefix + "large", "x" * (2 << 20)]
    assert read(cloudburst, prefix, ["get", prefix], ["put", prefix, "own"], large) == "own"


@pytest.mark.parametrize("verb", ["get", "count"])
def test_a_get_gives_the_put_of_a_forked_child(cloudburst, prefix, verb):
    cloudburst.put_object(prefix, 1)
    assert read(cloudburst, prefix, [verb, prefix], ["put in child", prefix, "child"]) == "child"
    assert cloudburst.result(prefix) == "child"


def test_a_call_sees_the_last_commit_of_a_script_on_its_node(cloudburst, prefix):
    for number in range(5):
        # No scheduler hears of this commit.
        cloudburst.nodes[0].client.put(prefix, dump(number).SerializeToString())
        assert [read(cloudburst, prefix) for _ in range(3)] == [number] * 3


def test_a_function_that_polls_a_missing_key_gets_a_log_line_and_then_an_error(cloudburst, prefix):
    future = cloudburst.single([["put", prefix + "effect", 1], ["poll", prefix]])
    until(lambda: prefix in cloudburst.logs(), PATIENCE_S)
    error = error_of(cloudburst.result(future))
    assert prefix in error
    assert cloudburst.store.lww(prefix + "effect") is None
