"""A call with a `client_id` takes effect once."""

from __future__ import annotations

import pickle

import pytest

from cloudburst_cluster import error_of, runs
from scheduler_rig.client import CLIENT_MARKS
from scheduler_rig.cluster import TRANSPORTS, running
from scheduler_rig.prelude import add, note, trap

pytestmark = CLIENT_MARKS


@pytest.fixture(scope="module", params=TRANSPORTS)
def cluster(request):
    with running(transport=request.param) as started:
        yield started


@pytest.fixture(scope="module")
def client(cluster):
    return cluster.client()


def count(cloudburst, key, *_):
    return add(cloudburst, key)


@pytest.mark.parametrize("padding_bytes", [0, 2 << 20], ids=["small", "large"])
@pytest.mark.parametrize("is_first_direct", [False, True], ids=["future", "direct"])
def test_a_repeated_call_gets_the_first_result(client, prefix, is_first_direct, padding_bytes):
    def pad(cloudburst, size, number):
        return [number, "x" * size]

    dag = client.deploy(count, pad, connections=[(count, pad)])
    arguments = {count: [prefix], pad: [padding_bytes]}
    for is_direct in (is_first_direct, False, True):
        result = client.run(dag, arguments, client_id="one", is_direct=is_direct)
        assert result[0] == 1
        assert (len(result[1]), result[1].strip("x")) == (padding_bytes, "")
    assert client.get_object(prefix) == 1
    assert client.run(dag, arguments, client_id="two")[0] == 2


def test_duplicates_wait_for_the_first_call(cluster, client, prefix, tmp_path):
    def count_slowly(cloudburst, key, notes):
        note(notes)
        trap(key)
        return add(cloudburst, key)

    notes = tmp_path / "notes"
    dag = client.deploy(count_slowly)
    arguments = {count_slowly: [prefix, str(notes)]}
    with cluster.trap(prefix) as first:
        futures = [client.submit(dag, arguments, client_id="one")]
        first.wait()
        futures += [client.submit(dag, arguments, client_id="one") for _ in range(3)]
    assert [client.get(future) for future in futures] == [1] * 4
    assert (client.get_object(prefix), runs(notes)) == (1, 1)


def test_an_id_refuses_other_arguments(client, prefix):
    dag = client.deploy(count)
    assert client.run(dag, {count: [prefix, 30]}, client_id="one") == 1
    assert "other arguments" in error_of(client.run(dag, {count: [prefix, 31]}, client_id="one"))
    assert client.run(dag, {count: [prefix, 30]}, client_id="one") == 1
    assert client.get_object(prefix) == 1


def test_the_id_of_a_failed_call_stays_unused(client, prefix):
    dag = client.deploy(add)
    assert error_of(client.run(dag, {add: [prefix, "no number"]}, client_id="one"))
    assert client.run(dag, {add: [prefix, 2]}, client_id="one") == 2


def test_equal_sets_and_dicts_are_equal_arguments(client, prefix):
    # 0 and 8 want the same slot of a small set, so their order is that of their insertion.
    first = [{0, 8}, {"a": 1, "b": 2}]
    second = [{8} | {0}, {"b": 2, "a": 1}]
    assert all(
        pickle.dumps(one) != pickle.dumps(other) for one, other in zip(first, second, strict=True)
    )
    dag = client.deploy(count)
    for values in (first, second):
        assert client.run(dag, {count: [prefix, *values]}, client_id="one") == 1
