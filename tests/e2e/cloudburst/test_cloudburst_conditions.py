"""Parallel and conditional branches on Cloudburst: only the branches that are taken have an effect."""

import pytest

from cloudburst_cluster import (
    PATIENCE_S,
    Installation,
    dump,
    error_of,
    gate,
    messages,
    running,
    runs,
)
from daemon import until

NO = [["return", "no"]]


@pytest.fixture(scope="module")
def cloudburst():
    with running(Installation(), "--deadline", str(PATIENCE_S)) as started:
        yield started


def conditional(cloudburst, links, letters):
    # Cloudburst's client gives a text a type of its own.
    invalid = messages().Value(body=b"no", type=2), dump(None)
    member = {"type": 1, "invalid_results": [value.SerializeToString() for value in invalid]}
    return cloudburst.dag(links, special=dict.fromkeys(letters, member))


def written(cloudburst, prefix):
    found = cloudburst.nodes[0].client.get_many([prefix + letter for letter in "abcd"], fresh=True)
    return "".join(key[-1] for key, value in found.items() if value is not None)


def marking(prefix, **further):
    return {letter: [["put", prefix + letter, 1], *further.get(letter, [])] for letter in "abcd"}


@pytest.mark.parametrize(("refused", "taken"), ["bc", "cb"])
@pytest.mark.parametrize("fields", [{}, {"client_id": "order"}], ids=["no id", "id"])
def test_a_branch_with_an_invalid_result_has_no_effect(cloudburst, prefix, refused, taken, fields):
    dag = conditional(cloudburst, "ab ac bd cd", "bcd")
    result = cloudburst.run(dag.call(marking(prefix, **{refused: NO}), **fields))
    assert [source["name"] for source in result["inputs"]] == [taken]
    assert written(cloudburst, prefix) == f"a{taken}d"


def test_of_two_valid_branches_only_the_one_that_is_taken_has_an_effect(cloudburst, prefix):
    result = cloudburst.run(conditional(cloudburst, "ab ac bd cd", "d").call(marking(prefix)))
    [taken] = result["inputs"]
    assert written(cloudburst, prefix) == f"a{taken['name']}d"


@pytest.mark.parametrize(("refused", "taken"), ["bc", "cb"])
def test_the_sink_that_is_taken_answers(cloudburst, prefix, refused, taken):
    dag = conditional(cloudburst, "ab ac", "bc")
    assert cloudburst.run(dag.call(marking(prefix, **{refused: NO})))["name"] == taken
    assert written(cloudburst, prefix) == f"a{taken}"


def test_a_call_without_a_valid_result_gets_an_error(cloudburst, prefix):
    dag = conditional(cloudburst, "ab ac bd cd", "bcd")
    assert "no branch" in error_of(cloudburst.run(dag.call(marking(prefix, b=NO, c=[["return", None]]))))
    failing = marking(prefix, b=NO, c=[["raise", "out of stock"]])
    assert "out of stock" in error_of(cloudburst.run(dag.call(failing)))
    assert written(cloudburst, prefix) == ""


def test_branches_of_a_conditional_dag_that_update_one_key_name_it(cloudburst, prefix):
    steps = {letter: [["count", prefix + "a"]] for letter in "bc"}
    error = error_of(cloudburst.run(conditional(cloudburst, "ab ac bd cd", "b").call(steps)))
    assert "parallel branches update the key" in error
    assert prefix + "a" in error
    assert written(cloudburst, prefix) == ""


def test_a_failing_branch_does_not_disturb_its_sibling(cloudburst, prefix):
    reads = [["get", f"{prefix}{number}"] for number in range(50)]
    call = cloudburst.dag("ab ac bd cd").call({"b": reads, "c": [reads[0], ["raise", "out of stock"]]})
    for _ in range(3):
        assert "out of stock" in error_of(cloudburst.run(call))


@pytest.mark.parametrize("letters", ["", "bcd"], ids=["parallel", "conditional"])
def test_branches_take_effect_once_when_a_sidecar_is_killed(cloudburst, prefix, tmp_path, letters):
    dag = conditional(cloudburst, "ab ac bd cd", letters)
    steps = {letter: [["count", prefix + letter]] for letter in "abcd"}
    steps["b"] += NO
    steps["c"] += gate(tmp_path)
    future = cloudburst.submit(dag.call(steps))
    until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
    for node in cloudburst.nodes:
        node.daemon.kill()
        node.restart()
    (tmp_path / "open").touch()
    assert cloudburst.result(future)["name"] == "d"
    taken = "acd" if letters else "abcd"
    assert written(cloudburst, prefix) == taken
    assert [cloudburst.result(prefix + letter) for letter in taken] == [1] * len(taken)
