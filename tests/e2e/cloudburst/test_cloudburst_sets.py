"""A set is a key like any other: its members commit with their call, and a get of it is read-atomic."""

import re
import subprocess

import pytest

from cloudburst_cluster import (
    FILES,
    PATIENCE_S,
    Installation,
    Reference,
    at_gate,
    error_of,
    gate,
    members,
    running,
    runs,
)
from cloudburst_stores import only_anna
from daemon import BINARY


def deployed(*of_sidecars):
    outside = ["--outside-prefix", "outside/"]
    return running(
        Installation(), "--deadline", str(PATIENCE_S), of_sidecars=of_sidecars, of_executors=outside
    )


@pytest.fixture(scope="module")
def cloudburst():
    with deployed("--anna-isolation") as started:
        yield started


@pytest.fixture(scope="module")
def without_levels():
    with deployed() as started:
        yield started


@pytest.fixture(params=["cloudburst", pytest.param("without_levels", marks=only_anna)])
def in_each_mode(request):
    return request.getfixturevalue(request.param)


def call(cloudburst, *steps):
    return cloudburst.result(cloudburst.single(steps))


def read(cloudburst, key):
    return sorted(call(cloudburst, ["get", key])["read"][key] or ())


def delete(cloudburst, key):
    for node in cloudburst.nodes:
        subprocess.run([BINARY, "delete", "--ipc-dir", node.daemon.ipc, key], check=True)


def upload(cloudburst, key, number):
    program = str(FILES / "programs/put_set.py")
    command = [*cloudburst.installation.command("client", program), cloudburst.ip, key, str(number)]
    return subprocess.run(
        command, env=cloudburst.environment, timeout=PATIENCE_S, capture_output=True, check=False
    )


def overtaken(cloudburst, place, slow_steps, *quick_calls):
    """Run calls while another one stands at its gate. Give the result of the slow one."""
    future = cloudburst.single(slow_steps)
    with at_gate(place):
        for steps in quick_calls:
            call(cloudburst, *steps)
    return cloudburst.result(future)


def test_a_call_reads_its_own_members_and_the_earlier_ones(in_each_mode, prefix):
    cloudburst = in_each_mode
    call(cloudburst, ["put", prefix, {1}])
    steps = {
        "a": [["put", prefix, {2, 3}], ["get", prefix]],
        "b": [["put", prefix, {4}], ["get", prefix]],
    }
    result = cloudburst.run(cloudburst.dag("ab").call(steps))
    assert sorted(result["inputs"][0]["read"][prefix]) == [1, 2, 3]
    assert sorted(result["read"][prefix]) == sorted(members(cloudburst, prefix)) == [1, 2, 3, 4]
    assert sorted(cloudburst.result(cloudburst.single([], Reference(prefix)))["inputs"][0]) == [
        1,
        2,
        3,
        4,
    ]


@pytest.mark.parametrize("how", ["put", "get and put", "put and send", "put in child"])
def test_members_appear_only_with_the_commit_of_their_call(in_each_mode, prefix, tmp_path, how):
    cloudburst, add = in_each_mode, ["put", prefix, {1}]
    adding = {
        "put": [add],
        "get and put": [["get", prefix], add],
        "put and send": [add, ["send"]],
        "put in child": [["put in child", prefix, {1}]],
    }[how]
    dag = cloudburst.dag("ac bc")
    for failing in {"a": [*adding, ["exit"]]}, {"a": adding, "c": [["raise", "no luck"]]}:
        error_of(cloudburst.run(dag.call(failing, client_id="order")))
    future = cloudburst.submit(dag.call({"a": adding, "c": gate(tmp_path)}, client_id="order"))
    with at_gate(tmp_path):
        assert (read(cloudburst, prefix), members(cloudburst, prefix)) == ([], set())
    assert isinstance(result := cloudburst.result(future), dict), result
    assert (read(cloudburst, prefix), members(cloudburst, prefix)) == ([1], {1})


@pytest.mark.parametrize("first", ["paid", "revenue"])
def test_a_reader_sees_no_half_of_a_commit_with_a_set(cloudburst, prefix, tmp_path, first):
    def pay(order):
        return [["put", prefix + "paid", {order}], ["count", prefix + "revenue"]]

    call(cloudburst, *pay(1))
    second = "revenue" if first == "paid" else "paid"
    steps = [["get", prefix + first], *gate(tmp_path), ["get", prefix + second], ["get", prefix + first]]
    seen = overtaken(cloudburst, tmp_path, steps, pay(2))["read"]
    assert len(seen[prefix + "paid"]) == seen[prefix + "revenue"]


def test_a_reader_sees_no_half_of_a_commit_that_another_addition_follows(cloudburst, prefix, tmp_path):
    def pay(order):
        return [["put", prefix + "paid", {order}], ["count", prefix + "revenue"]]

    call(cloudburst, *pay(1))
    steps = [["get", prefix + "revenue"], *gate(tmp_path), ["get", prefix + "paid"]]
    seen = overtaken(cloudburst, tmp_path, steps, pay(2), [["put", prefix + "paid", {0}]])["read"]
    assert len({*seen[prefix + "paid"]} - {0}) == seen[prefix + "revenue"]


@pytest.mark.parametrize("links", ["a", "ab", "ac bc"])
def test_only_the_calls_that_got_a_seat_are_members(cloudburst, prefix, links):
    dag, futures = cloudburst.dag(links), []
    for guest in range(6):
        steps = [["end at", prefix, 2], ["count", prefix], ["put", prefix + "set", {guest}]]
        futures.append(cloudburst.submit(dag.call({"a": [*steps, ["compute", 0.05]]})))
    results = list(map(cloudburst.result, futures))
    booked = {guest for guest, result in enumerate(results) if "'ended'" not in repr(result)}
    assert (len(booked), members(cloudburst, prefix + "set")) == (2, booked), results


@pytest.mark.parametrize("verb", ["put", "put in child"])
@pytest.mark.parametrize("rival_reads", [False, True])
def test_a_call_that_has_read_a_set_conflicts_with_an_addition(
    cloudburst, prefix, tmp_path, verb, rival_reads
):
    slow = [["get", prefix], *gate(tmp_path), [verb, prefix, {0}]]
    quick = [*[["get", prefix]] * rival_reads, ["put", prefix, {1}]]
    assert overtaken(cloudburst, tmp_path, slow, quick)["read"] == {prefix: [1]}
    assert members(cloudburst, prefix) == {0, 1}


def test_a_writer_of_another_key_conflicts_with_an_addition_to_a_set_that_it_has_read(
    cloudburst, prefix, tmp_path
):
    slow = [["get", prefix], *gate(tmp_path), ["put", prefix + "total", 1]]
    assert overtaken(cloudburst, tmp_path, slow, [["put", prefix, {1}]])["read"] == {prefix: [1]}


def test_a_lost_attempt_leaves_no_member(cloudburst, prefix, tmp_path):
    steps = [
        ["end at", prefix, 1],
        ["count", prefix],
        ["put", prefix + "set", {1}],
        ["send"],
        *gate(tmp_path),
    ]
    assert overtaken(cloudburst, tmp_path, steps, [["count", prefix]]) == "ended"
    assert members(cloudburst, prefix + "set") == set()


def test_the_attempt_of_a_dead_executor_leaves_no_member(cloudburst, prefix, tmp_path):
    future = cloudburst.single(
        [["end at", prefix, 1], ["put in child", prefix + "set", {1}], *gate(tmp_path)]
    )
    with at_gate(tmp_path):
        cloudburst.put_object(prefix, 1)
        with cloudburst.without_executor(int((tmp_path / "arrived").read_text())):
            assert cloudburst.result(future) == "ended"
    cloudburst.wait_until_ready()
    assert members(cloudburst, prefix + "set") == set()


def test_calls_that_only_add_to_a_set_run_once(in_each_mode, prefix, tmp_path):
    cloudburst, futures = in_each_mode, []
    dag = cloudburst.dag("a")
    for own in range(20):
        steps = [["note", str(tmp_path / "runs")], ["put", prefix, {own}], ["put", f"{prefix}{own}", 1]]
        futures.append(cloudburst.submit(dag.call({"a": steps})))
    list(map(cloudburst.result, futures))
    assert len(members(cloudburst, prefix)) == runs(tmp_path / "runs") == 20


def test_additions_to_many_sets_are_one_commit(cloudburst, prefix):
    def commits():
        name = re.escape('aft_store_call_seconds_count{call="commit"}')
        return sum(node.daemon.counter(name) for node in cloudburst.nodes)

    keys, before = [f"{prefix}{number}" for number in range(100)], commits()
    call(cloudburst, *(["put", key, {"document"}] for key in keys))
    assert 0 < commits() - before < 10
    assert read(cloudburst, keys[-1]) == ["document"]


def test_branches_that_only_add_to_a_set_run_once(in_each_mode, prefix, tmp_path):
    cloudburst = in_each_mode
    steps = {name: [["note", str(tmp_path / "runs")], ["put", prefix, {name}]] for name in "ab"}
    result = cloudburst.run(cloudburst.dag("ac bc").call({**steps, "c": [["get", prefix]]}))
    assert (sorted(result["read"][prefix]), runs(tmp_path / "runs")) == (["a", "b"], 2)


def test_of_two_branches_that_claim_a_member_one_gets_it(cloudburst, prefix):
    steps = {
        name: [["end at", prefix, [1]], ["put", prefix, {1}], ["put", prefix + name, 1]] for name in "ab"
    }
    assert cloudburst.run(cloudburst.dag("ac bc").call(steps))["inputs"].count("ended") == 1


def test_the_last_branch_to_join_a_set_sees_all_members(cloudburst, prefix):
    steps = {name: [["count", prefix + name], ["put", prefix, {name}], ["get", prefix]] for name in "ab"}
    result = cloudburst.run(cloudburst.dag("ac bc").call(steps))
    assert [len(branch["read"][prefix]) for branch in result["inputs"]] == [1, 2]


def test_branches_that_cannot_run_in_a_row_name_their_set(cloudburst, prefix):
    steps = {name: [["send"], ["get", prefix], ["put", prefix, {name}]] for name in "ab"}
    assert prefix in error_of(cloudburst.run(cloudburst.dag("ac bc").call(steps)))
    assert members(cloudburst, prefix) == set()


def test_running_functions_find_each_other_through_a_set_outside_of_their_calls(in_each_mode, prefix):
    cloudburst, key = in_each_mode, "outside/" + prefix
    futures = [
        cloudburst.single([["put", key, {own}], ["poll member", key, 1 - own], ["raise", "met"]])
        for own in range(2)
    ]
    assert all("met" in error_of(cloudburst.result(future)) for future in futures)
    assert members(cloudburst, key) == {0, 1}


def test_a_set_over_a_value_fails(cloudburst, prefix):
    assert "another kind" in error_of(call(cloudburst, ["put", prefix, [1]], ["put", prefix, {2}]))
    call(cloudburst, ["put", prefix, 1])
    assert "another kind" in error_of(call(cloudburst, ["put", prefix, {2}]))
    assert b"another kind" in upload(cloudburst, prefix, 2).stderr
    assert cloudburst.result(prefix) == 1


@pytest.mark.parametrize("origin", ["upload", "earlier call", "same call"])
def test_a_set_as_a_result_joins_the_set_under_its_output_key(cloudburst, prefix, origin):
    if origin == "upload":
        cloudburst.put_object(prefix, set())
    elif origin == "earlier call":
        call(cloudburst, ["put", prefix, set()])
    first = [["return", {0, 1}]] if origin != "same call" else [["put", prefix, {0}], ["return", {1}]]
    dag = cloudburst.dag("a")
    assert isinstance(cloudburst.run(dag.call({"a": first}, output_key=prefix)), set)
    error_of(cloudburst.run(dag.call({"a": [["exit"]]}, output_key=prefix)))
    assert cloudburst.run(dag.call({"a": [["return", {2}]]}, output_key=prefix, client_id="id")) == {2}
    assert set(read(cloudburst, prefix)) == members(cloudburst, prefix) == {0, 1, 2}


def test_a_set_as_a_result_replaces_a_plain_value_under_its_output_key(cloudburst, prefix):
    dag = cloudburst.dag("a")
    for number in range(2):
        cloudburst.run(dag.call({"a": [["return", {number}]]}, output_key=prefix))
        assert cloudburst.result(prefix) == {number}


def test_a_get_of_many_sets_takes_few_round_trips(cloudburst, prefix):
    def plain_reads():
        metrics = "".join(node.daemon.admin("/metrics") for node in cloudburst.nodes)
        return sum(map(int, re.findall(r'aft_store_call_seconds_count{call="plain"} (\d+)', metrics)))

    keys = [f"{prefix}{number}" for number in range(100)]
    cloudburst.result(cloudburst.single([["count", prefix], *(["put", key, {key}] for key in keys)]))
    before = plain_reads()
    cloudburst.result(cloudburst.single([["get many", keys]]))
    assert plain_reads() - before < len(keys) / 2
    assert [read(cloudburst, key) for key in keys[::33]] == [[key] for key in keys[::33]]


def test_functions_see_only_the_new_members_of_a_deleted_set(cloudburst, prefix):
    cloudburst.result(cloudburst.single([["get", prefix], ["put", prefix, {1, 2}]]))
    delete(cloudburst, prefix)
    assert read(cloudburst, prefix) == []
    for steps in [["get", prefix], ["put", prefix, {2}]], [["put", prefix, {3}]]:
        cloudburst.result(cloudburst.single(steps))
    upload(cloudburst, prefix, 4).check_returncode()
    assert read(cloudburst, prefix) == sorted(members(cloudburst, prefix)) == [2, 3, 4]


def test_a_set_under_a_committed_value_takes_no_members(cloudburst, prefix):
    for value in {1}, "a value":
        cloudburst.result(cloudburst.single([["put", prefix, value]]))
    assert "another kind" in error_of(cloudburst.result(cloudburst.single([["put", prefix, {2}]])))
    assert b"another kind" in upload(cloudburst, prefix, 2).stderr


@only_anna
def test_without_isolation_levels_a_deleted_set_refuses_members(without_levels, prefix):
    call(without_levels, ["put", prefix, {1}])
    delete(without_levels, prefix)
    assert "was deleted" in error_of(call(without_levels, ["put", prefix, {2}]))
    assert b"was deleted" in upload(without_levels, prefix, 2).stderr
