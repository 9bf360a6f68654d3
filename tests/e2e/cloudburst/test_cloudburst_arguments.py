"""A function gets arguments of its own, and no error or broken pickle in place of a value."""

import pickle

import pytest

from cloudburst_cluster import (
    PATIENCE_S,
    Installation,
    Reference,
    at_gate,
    dump,
    error_of,
    gate,
    running,
    runs,
)
from cloudburst_stores import only_anna
from daemon import until

#: Begins and ends like a pickle, and names a module that nobody has.
UNLOADABLE = b"\x80\x04cmissing_module\nOrder\n)\x81."


@pytest.fixture(scope="module")
def cloudburst():
    with running(Installation(), "--deadline", str(PATIENCE_S), executors=1) as started:
        yield started


def call_with(cloudburst, key, value, how, steps=()):
    """Give a function a value in one of three ways, and wait for the call's result."""
    if how == "argument":
        return cloudburst.result(cloudburst.single(steps, value))
    cloudburst.put_object(key, value)
    if how == "reference":
        return cloudburst.result(cloudburst.single(steps, Reference(key)))
    return cloudburst.result(cloudburst.single([["get", key], *steps]))


@pytest.mark.parametrize("when", ["before", "during the wait"])
@pytest.mark.parametrize("letter", "ab")
def test_the_future_of_a_failed_call_fails_each_call_behind_it(
    cloudburst, prefix, tmp_path, when, letter
):
    dag = cloudburst.dag("ab")
    failed = cloudburst.single([*gate(tmp_path), ["raise", "no luck"]])
    with at_gate(tmp_path):
        if when == "before":
            (tmp_path / "open").touch()
            cloudburst.result(failed)
        steps = {"a": [["put", prefix, 1]], "b": [["note", str(tmp_path / "runs")]]}
        second = cloudburst.submit(dag.call(steps, {letter: [Reference(failed)]}))
        third = cloudburst.submit(dag.call(steps, {letter: [Reference(second)]}))
    assert "no luck" in error_of(cloudburst.result(second))
    assert "no luck" in error_of(cloudburst.result(third))
    assert (runs(tmp_path / "runs"), cloudburst.store.lww(prefix)) == (0, None)


def test_a_failed_future_in_a_list_fails_the_call(cloudburst):
    parts = [cloudburst.single([step]) for step in (["return", 1], ["raise", "no luck"])]
    # The test cannot import the class of a reference, so it joins their pickles.
    listed = b"\x80\x02(" + b"".join(dump(Reference(part)).body[:-1] for part in parts) + b"l."
    assert "no luck" in error_of(cloudburst.result(cloudburst.single([], listed)))


def test_a_function_can_get_the_error_of_a_future_by_its_key(cloudburst):
    failed = cloudburst.single([["raise", "no luck"]])
    error = cloudburst.result(failed)
    assert cloudburst.result(cloudburst.single([["get", failed]]))["read"] == {failed: error}


def test_a_result_that_only_resembles_an_error_is_an_argument(cloudburst):
    resembling = ("ERROR: 404", b"not found")
    future = cloudburst.single([["return", resembling]])
    assert cloudburst.result(cloudburst.single([], Reference(future)))["inputs"] == [resembling]


@pytest.mark.parametrize("how", ["argument", "reference", "get"])
def test_a_pickle_that_cannot_be_loaded_fails_the_call(cloudburst, prefix, how):
    error = error_of(call_with(cloudburst, prefix, UNLOADABLE, how, [["put", prefix + "effect", 1]]))
    assert "missing_module" in error
    assert how == "argument" or prefix in error
    assert cloudburst.store.lww(prefix + "effect") is None


@pytest.mark.parametrize("how", ["argument", "reference", "get"])
@pytest.mark.parametrize(
    "plain",
    [b"\x89PNG\r\n", b"A sentence.", pickle.dumps([1, 2], 4)[:-1]],
    ids=["image", "end", "start"],
)
def test_plain_bytes_arrive_as_they_are(cloudburst, prefix, how, plain):
    result = call_with(cloudburst, prefix, plain, how)
    assert [*result["inputs"], *result["read"].values()] == [plain]


@pytest.mark.parametrize("length", [10, 600_000], ids=["small", "large"])
def test_no_call_sees_what_another_has_changed_in_a_reference(cloudburst, prefix, length):
    dag = cloudburst.dag("ab")

    def run(first, second=()):
        return cloudburst.run_directly(dag.call({"a": first, "b": second}, {"a": [Reference(prefix)]}))

    cloudburst.put_object(prefix, [0] * length)
    assert [run([["count in input"]])["inputs"] for _ in range(6)] == [[1]] * 6
    assert "no luck" in error_of(run([["count in input", prefix]], [["raise", "no luck"]]))
    assert [run([["count in input", prefix]])["inputs"] for _ in range(3)] == [[1], [2], [3]]


def test_a_large_reference_follows_each_write_of_its_key(cloudburst, prefix):
    def first_element():
        return cloudburst.result(cloudburst.single([["count in input"]], Reference(prefix))) - 1

    for number in range(1, 4):
        cloudburst.put_object(prefix, [number] * 600_000)
        assert [first_element(), first_element()] == [number] * 2
        cloudburst.result(cloudburst.single([["put", prefix, [-number] * 600_000]]))
        assert [first_element(), first_element()] == [-number] * 2


@only_anna
def test_a_large_reference_follows_direct_writes_to_anna(cloudburst, prefix):
    def first_element():
        return cloudburst.result(cloudburst.single([["count in input"]], Reference(prefix))) - 1

    # Cloudburst's timestamps are so coarse that two writes can have the same one.
    for number, timestamp in enumerate([1, 2, 2]):
        cloudburst.anna.put_lww(prefix, timestamp, dump([number] * 600_000).SerializeToString())
        until(lambda number=number: first_element() == number, PATIENCE_S)
