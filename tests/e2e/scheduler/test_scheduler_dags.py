"""What Cloudburst's client can register at `aft scheduler`, and what its calls return and store."""

from __future__ import annotations

import contextlib

import pytest

from cloudburst_cluster import error_of, runs
from scheduler_rig.client import CLIENT_MARKS, ClientError, name_in
from scheduler_rig.cluster import TRANSPORTS, running
from scheduler_rig.prelude import add, note, time, trap

pytestmark = CLIENT_MARKS
both_answers = pytest.mark.parametrize("is_direct", [False, True], ids=["future", "direct"])
#: Cloudburst's numbers of its errors.
FUNCTION_NOT_FOUND, NO_SUCH_DAG, DAG_ALREADY_EXISTS = 1, 4, 6


@pytest.fixture(scope="module", params=TRANSPORTS)
def cluster(request):
    with running(transport=request.param) as started:
        yield started


@pytest.fixture(scope="module")
def client(cluster):
    return cluster.client()


def fork(cloudburst, value):
    return value


def echo(cloudburst, *arguments):
    return list(arguments)


def diamond(client, left, right, join):
    connections = [(fork, left), (fork, right), (left, join), (right, join)]
    return client.deploy(fork, left, right, join, connections=connections)


def test_a_single_function_reads_and_writes(client, prefix):
    client.put_object(prefix, 40)
    client.register(add, prefix + "add")
    assert client.get(client.call_function(prefix + "add", prefix, 2)) == 42
    assert client.get_object(prefix) == 42


def test_a_new_registration_takes_over_at_once(client, prefix):
    for function, result in [(fork, 1), (echo, [1]), (fork, 1)]:
        client.register(function, prefix)
        futures = [client.call_function(prefix, 1) for _ in range(8)]
        assert [client.get(future) for future in futures] == [result] * 8


def test_the_list_has_each_function_with_the_prefix_once(client, prefix):
    for name in ("ab", "ac", "b", "ab"):
        client.register(echo, prefix + name)
    assert sorted(client.list(prefix + "a")) == [prefix + "ab", prefix + "ac"]
    assert prefix + "b" in client.list(None)


@both_answers
def test_a_returned_tuple_becomes_the_last_arguments_of_the_next_function(client, is_direct):
    def first(cloudburst):
        return 1, "two", [3]

    def second(cloudburst, *arguments):
        return arguments

    dag = client.deploy(first, second, connections=[(first, second)])
    assert client.run(dag, {second: ["own"]}, is_direct=is_direct) == ("own", 1, "two", [3])


def test_a_join_gets_its_arguments_in_the_order_of_the_connections(client):
    def a(cloudburst, _):
        return "a"

    def b(cloudburst, _):
        return "b"

    def c(cloudburst, _):
        return "c"

    connections = [(fork, a), (fork, b), (fork, c), (b, echo), (c, echo), (a, echo)]
    dag = client.deploy(fork, a, b, c, echo, connections=connections)
    assert client.run(dag, {fork: [0], echo: ["own"]}) == ["own", "b", "c", "a"]


def test_only_the_join_sees_the_put_of_a_branch(cluster, client, prefix, tmp_path):
    def write(cloudburst, notes, key):
        cloudburst.put(key, "new")
        # A get takes the put to the sidecar.
        cloudburst.get(key + "other")
        note(notes)
        return key

    def read(cloudburst, key):
        trap(key)
        return cloudburst.get(key)

    def join(cloudburst, key, of_branch):
        return [of_branch, cloudburst.get(key)]

    notes = tmp_path / "notes"
    client.put_object(prefix, "old")
    dag = diamond(client, write, read, join)
    with cluster.trap(prefix) as reader:
        future = client.submit(dag, {fork: [prefix], write: [str(notes)]})
        reader.wait()
        cluster.wait_for(lambda: runs(notes), "the put")
    assert client.get(future) == ["old", "new"]


def test_branches_that_update_one_key_give_the_right_sum(client, prefix):
    def add_one(cloudburst, key):
        add(cloudburst, key, 1)
        return key

    def add_ten(cloudburst, key):
        add(cloudburst, key, 10)
        return key

    def join(cloudburst, key, _):
        return cloudburst.get(key)

    dag = diamond(client, add_one, add_ten, join)
    futures = [client.submit(dag, {fork: [prefix]}) for _ in range(4)]
    assert {client.get(future) for future in futures} == {11, 22, 33, 44}
    assert client.get_object(prefix) == 44


def test_several_sources_commit_together(client, prefix):
    def add_again(cloudburst, key, amount):
        return add(cloudburst, key, amount)

    dag = client.deploy(add, add_again, echo, connections=[(add, echo), (add_again, echo)])
    assert client.run(dag, {add: [prefix + "a", 1], add_again: [prefix + "b", 2]}) == [1, 2]
    assert [client.get_object(prefix + name) for name in "ab"] == [1, 2]


def test_the_last_of_several_sinks_sees_the_others_and_answers(client, prefix):
    def last(cloudburst, key):
        return add(cloudburst, key + "last", 10 * cloudburst.get(key))

    dag = client.deploy(fork, add, last, connections=[(fork, add), (fork, last)])
    assert client.run(dag, {fork: [prefix]}) == 10
    assert [client.get_object(prefix), client.get_object(prefix + "last")] == [1, 10]


def test_a_deleted_key_is_missing(client, prefix):
    def delete(cloudburst, key):
        cloudburst.delete(key)
        return key

    def read(cloudburst, key):
        return [cloudburst.get(key)]

    reading = client.deploy(read)
    client.put_object(prefix, 1)
    assert client.run(reading, {read: [prefix]}) == [1]
    deleting = client.deploy(delete, read, connections=[(delete, read)])
    assert client.run(deleting, {delete: [prefix]}) == [None]
    assert client.run(reading, {read: [prefix]}) == [None]


@both_answers
def test_an_exception_gives_the_error_tuple_and_no_effect(client, prefix, is_direct):
    def fail(cloudburst, key, _):
        cloudburst.put(key, 1)
        raise ValueError("no luck")

    keys = [prefix + "a", prefix + "b"]
    for key in keys:
        client.put_object(key, 0)
    dag = client.deploy(add, fail, connections=[(add, fail)])
    error = error_of(client.run(dag, {add: [keys[0]], fail: [keys[1]]}, is_direct=is_direct))
    assert error.startswith(f"ERROR: {name_in(dag, fail)}: ")
    assert "no luck" in error
    assert [client.get_object(key) for key in keys] == [0, 0]


def test_an_output_key_gets_the_result_and_each_future_its_own(client, prefix):
    dag = client.deploy(echo)
    for number in (1, 2):
        assert client.run(dag, {echo: [number]}, output_key=prefix) == [number]
        assert client.get_object(prefix) == [number]


def test_a_future_as_an_argument_stands_for_its_result(cluster, client, prefix):
    def produce(cloudburst, name):
        trap(name)
        return 42

    producing = client.deploy(produce)
    consuming = client.deploy(echo)
    with cluster.trap(prefix) as producer:
        future = client.submit(producing, {produce: [prefix]})
        producer.wait()
        early = client.submit(consuming, {echo: [future]})
    assert client.get(early) == [42]
    assert client.run(consuming, {echo: [future]}) == [42]


def test_a_direct_response_may_take_longer_than_the_clients_second(client):
    def sleep(cloudburst):
        time.sleep(1.5)
        return "late"

    assert client.run(client.deploy(sleep), {}, is_direct=True) == "late"


def test_an_unknown_function_is_refused(client, prefix):
    assert client.call_function(prefix) is None
    # The real client finds that out from the list of functions, and raises an exception.
    with contextlib.suppress(ClientError):
        assert client.register_dag(prefix, [prefix], []) == (False, FUNCTION_NOT_FOUND)
    with pytest.raises(ClientError, match=f"RuntimeError: {NO_SUCH_DAG}"):
        client.call_dag(prefix, {})


def test_a_dag_keeps_its_name_until_it_is_deleted(client, prefix):
    dag = client.deploy(fork)
    client.register(echo, prefix)
    assert client.register_dag(dag, [prefix], []) == (False, DAG_ALREADY_EXISTS)
    assert client.run(dag, {fork: [1]}) == 1

    assert client.delete_dag(dag) == (True, 0)
    with pytest.raises(ClientError, match=f"RuntimeError: {NO_SUCH_DAG}"):
        client.submit(dag, {fork: [1]})
    assert client.register_dag(dag, [prefix], []) == (True, 0)
    assert client.get(client.call_dag(dag, {prefix: [1]})) == [1]


def test_a_cycle_is_refused(client, prefix):
    names = [prefix + letter for letter in "abcd"]
    for name in names:
        client.register(echo, name)
    a, b, c, d = names
    is_registered, _ = client.register_dag(prefix, names, [(a, b), (b, c), (c, b), (c, d)])
    assert not is_registered
    with pytest.raises(ClientError, match=f"RuntimeError: {NO_SUCH_DAG}"):
        client.call_dag(prefix, {})
