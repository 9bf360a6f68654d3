"""With `--anna-isolation`, an unchanged function that gets a key and puts it back counts exactly."""

import subprocess

import pytest

from cloudburst_cluster import (
    FILES,
    PATIENCE_S,
    Installation,
    checkout,
    dump,
    error_of,
    gate,
    load,
    running,
    runs,
)
from cloudburst_stores import only_anna
from daemon import until


@pytest.fixture(scope="module", params=["master", "checkout"])
def cloudburst(request):
    installation = checkout() if request.param == "checkout" else Installation()
    options = "--deadline", str(PATIENCE_S)
    with running(installation, *options, of_sidecars=["--anna-isolation"]) as started:
        yield started


def on_each_executor(cloudburst):
    dags = {}
    while len(dags) < 2:
        dag = cloudburst.dag("a")
        dags[cloudburst.run(dag.call({}))["process"]] = dag
    return dags


def test_all_kinds_of_calls_count_exactly_from_a_plain_value(cloudburst, prefix, tmp_path):
    cloudburst.store.put_object(prefix, dump(100).SerializeToString())
    line = cloudburst.dag("ab")
    diamond = cloudburst.dag("ab ac bd cd")
    count = [["count", prefix], ["note", str(tmp_path / "runs")]]
    futures = []
    for number in range(8):
        futures.append(cloudburst.single(count))
        futures.append(cloudburst.submit(line.call({"a": count})))
        futures.append(cloudburst.submit(line.call({"b": count}, client_id=str(number))))
        futures.append(cloudburst.submit(diamond.call({"b": count})))
        cloudburst.submit_directly(line.call({"a": count}))
    results = [*map(cloudburst.result, futures), *(cloudburst.response() for _ in range(8))]
    assert [result for result in results if not isinstance(result, dict)] == []
    assert cloudburst.result(prefix) == 140
    assert runs(tmp_path / "runs") < 3 * 40


@pytest.mark.parametrize(("puts_back", "seen"), [(False, [10, 10]), (True, [0, 10])])
def test_putting_back_a_read_key_prevents_write_skew(cloudburst, prefix, tmp_path, puts_back, seen):
    keys = [prefix + "a", prefix + "b"]
    for key in keys:
        cloudburst.put_object(key, 10)
    others = {}
    for dag, own, other in zip(on_each_executor(cloudburst).values(), keys, keys[::-1], strict=True):
        steps = [["get", own], ["get", other], *gate(tmp_path), ["put", own, 0]]
        steps += [["put back", other]] if puts_back else []
        others[cloudburst.submit(dag.call({"a": steps}))] = other
    until(lambda: runs(tmp_path / "arrived") >= 2, PATIENCE_S)
    (tmp_path / "open").touch()
    assert sorted(cloudburst.result(future)["read"][other] for future, other in others.items()) == seen


def test_a_slow_call_does_not_starve_beside_quick_ones(cloudburst, prefix, tmp_path):
    slow, quick = on_each_executor(cloudburst).values()
    steps = [["count", prefix], ["note", str(tmp_path / "runs")], ["compute", 0.5]]
    future = cloudburst.submit(slow.call({"a": steps}))
    calls = 1
    while not cloudburst.store.lww(future):
        cloudburst.run_directly(quick.call({"a": [["count", prefix]]}))
        calls += 1
        assert runs(tmp_path / "runs") <= 4
    assert cloudburst.result(prefix) == calls


def members(cloudburst, key):
    return set(map(load, cloudburst.store.elements(key)))


def overtaken(cloudburst, place, slow_steps, quick_steps, **fields):
    """Run a call while another one stands at its gate. Gives the slow future and the quick DAG."""
    slow, quick = on_each_executor(cloudburst).values()
    future = cloudburst.submit(slow.call({"a": slow_steps}, **fields))
    until(lambda: runs(place / "arrived"), PATIENCE_S)
    cloudburst.run(quick.call({"a": quick_steps}))
    (place / "open").touch()
    return future, quick


def test_an_output_key_counts_exactly(cloudburst, prefix, tmp_path):
    cloudburst.store.put_object(prefix, dump(0).SerializeToString())
    steps = [["get", prefix], *gate(tmp_path), ["return next", prefix]]
    overtaken(cloudburst, tmp_path, steps, [["put", prefix, 10]], output_key=prefix)
    until(lambda: cloudburst.result(prefix) != 10, PATIENCE_S)
    assert cloudburst.result(prefix) == 11


@pytest.mark.parametrize("links", ["a", "ab", "ac bc"])
def test_only_the_calls_that_got_a_seat_are_members(cloudburst, prefix, links):
    dags = [cloudburst.dag(links) for _ in range(2)]
    futures = []
    for guest in range(6):
        steps = [["end at", prefix, 2], ["count", prefix], ["put", prefix + "set", {guest}]]
        futures.append(cloudburst.submit(dags[guest % 2].call({"a": [*steps, ["compute", 0.05]]})))
    results = list(map(cloudburst.result, futures))
    booked = {guest for guest, result in enumerate(results) if "'ended'" not in repr(result)}
    assert (len(booked), members(cloudburst, prefix + "set")) == (2, booked), results


def test_a_call_reads_its_members_and_they_stay_after_an_error(cloudburst, prefix):
    key = prefix + "set"
    error_of(cloudburst.result(cloudburst.single([["count", prefix], ["put", key, {1}], ["exit"]])))
    call = cloudburst.dag("ab").call({"a": [["get", prefix], ["put", key, {2}]], "b": [["get", key]]})
    assert set(cloudburst.run_directly(call)["read"][key]) == members(cloudburst, key) == {1, 2}


@pytest.mark.parametrize("verb", ["get", "count"])
def test_the_last_call_to_join_a_set_sees_all_members(cloudburst, prefix, tmp_path, verb):
    def join(own):
        return [[verb, f"{prefix}{own}"], ["put", prefix, {own}], ["get", prefix]]

    slow, quick = on_each_executor(cloudburst).values()
    future = cloudburst.submit(slow.call({"a": [*join(0), *gate(tmp_path)]}))
    until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
    first = cloudburst.run(quick.call({"a": join(1)}))
    (tmp_path / "open").touch()
    assert {0, 1} in [set(result["read"][prefix]) for result in (first, cloudburst.result(future))]


def test_a_call_with_members_does_not_lose_on_a_key_that_it_has_not_read(cloudburst, prefix, tmp_path):
    steps = [["put", prefix, 1], ["put", prefix + "set", {1}], *gate(tmp_path)]
    future, _ = overtaken(cloudburst, tmp_path, steps, [["put", prefix, 2]])
    assert isinstance(cloudburst.result(future), dict)
    assert runs(tmp_path / "arrived") == 1


def test_a_branch_that_only_puts_shows_its_members_at_its_end(cloudburst, prefix, tmp_path):
    steps = {"a": [["put", prefix + "part", 1], ["put", prefix, {1}]], "c": gate(tmp_path)}
    future = cloudburst.submit(cloudburst.dag("ac bc").call(steps))
    until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
    is_shown = not cloudburst.store.get(prefix).error
    (tmp_path / "open").touch()
    cloudburst.result(future)
    assert is_shown


def test_a_branch_that_polls_a_set_gets_the_members_of_a_sibling_that_updates(cloudburst, prefix):
    # The function b lets a come first, also on the same executor.
    steps = {"a": [["count", prefix + "done"], ["put", prefix, {1}]], "c": [["poll member", prefix, 1]]}
    future = cloudburst.submit(cloudburst.dag("ad bc cd").call(steps))
    assert isinstance(result := cloudburst.result(future), dict), result
    assert cloudburst.result(prefix + "done") == 1


def test_a_set_among_very_many_reads_is_guarded(cloudburst, prefix, tmp_path):
    # Anna is asked for each key without a commit. On a busy machine, so many would outlast the request.
    cloudburst.run(cloudburst.dag("a").call({"a": [["put", prefix + "other", 1]]}))
    keys = [prefix + "other"] * 10_000 + [prefix]
    slow = [["get many", keys], *gate(tmp_path), ["put", prefix, {1}]]
    future, _ = overtaken(cloudburst, tmp_path, slow, [["get", prefix], ["put", prefix, {2}]])
    cloudburst.result(future)
    assert runs(tmp_path / "arrived") == 2


def test_of_two_branches_that_claim_a_member_one_gets_it(cloudburst, prefix):
    steps = {
        name: [["end at", prefix, [1]], ["put", prefix, {1}], ["put", prefix + name, 1]] for name in "ab"
    }
    assert cloudburst.run(cloudburst.dag("ac bc").call(steps))["inputs"].count("ended") == 1


@pytest.mark.parametrize("claims", [(1, 1), (1, 2)])
def test_branches_that_cannot_take_a_row_name_their_set(cloudburst, prefix, claims):
    a, b = ([["send"], ["get", prefix], ["put", prefix, {member}]] for member in claims)
    result = cloudburst.run(cloudburst.dag("ac bc").call({"a": a, "b": b}))
    assert prefix in error_of(result)


def test_the_last_branch_to_join_a_set_sees_all_members(cloudburst, prefix):
    steps = {name: [["count", prefix + name], ["put", prefix, {name}], ["get", prefix]] for name in "ab"}
    result = cloudburst.run(cloudburst.dag("ac bc").call(steps))
    assert [len(branch["read"][prefix]) for branch in result["inputs"]] == [1, 2]


def test_a_loser_whose_child_adds_a_member_runs_again(cloudburst, prefix, tmp_path):
    steps = [["count", prefix], ["put in child", prefix + "set", {1}], *gate(tmp_path)]
    future, _ = overtaken(cloudburst, tmp_path, steps, [["count", prefix]])
    assert isinstance(result := cloudburst.result(future), dict), result
    assert (cloudburst.result(prefix), members(cloudburst, prefix + "set")) == (2, {1})


def test_a_member_that_a_child_claims_is_guarded(cloudburst, prefix, tmp_path):
    slow = [["end at", prefix, [1]], *gate(tmp_path), ["put in child", prefix, {1}]]
    future, _ = overtaken(cloudburst, tmp_path, slow, [["get", prefix], ["put", prefix, {1}]])
    assert prefix in error_of(cloudburst.result(future))


def test_branches_that_fork_overlap_only_in_a_set_that_they_have_read(cloudburst, prefix):
    dag = cloudburst.dag("ac bc")
    blind = {name: [["put in child", prefix + name, 1], ["put", prefix, {name}]] for name in "ab"}
    assert isinstance(result := cloudburst.run(dag.call(blind)), dict), result
    claims = {name: [["get", prefix], ["put in child", prefix, {name * 2}]] for name in "ab"}
    assert prefix in error_of(cloudburst.run(dag.call(claims)))


def test_a_branch_that_marks_its_call_outlasts_the_loss_of_its_sibling(cloudburst, prefix):
    dag, futures = cloudburst.dag("ac bc"), []
    for own in range(4):
        mark = [["get", prefix + "set"], ["put", prefix + "set", {own}]]
        futures.append(cloudburst.submit(dag.call({"a": mark, "b": [["count", prefix]]})))
    assert all(isinstance(cloudburst.result(future), dict) for future in futures)
    assert cloudburst.result(prefix) == 4


def test_an_error_leaves_no_mark_in_a_set_that_was_checked(cloudburst, prefix):
    error_of(cloudburst.result(cloudburst.single([["get", prefix], ["put", prefix, {1}], ["exit"]])))
    assert cloudburst.store.get(prefix).error


def test_a_value_over_a_set_is_logged(cloudburst, prefix):
    cloudburst.result(cloudburst.single([["put", prefix, {1}]]))
    cloudburst.result(cloudburst.single([["get", prefix], ["put", prefix, [1, 2]]]))
    assert f"{prefix!r} has a set" in cloudburst.logs()


def test_a_long_function_shows_its_progress_in_a_set(cloudburst, prefix, tmp_path):
    future = cloudburst.single([["put", prefix, {1}], *gate(tmp_path)])
    until(lambda: not cloudburst.store.get(prefix).error, PATIENCE_S)
    (tmp_path / "open").touch()
    assert isinstance(cloudburst.result(future), dict)


@pytest.mark.parametrize("reads_first", [False, True])
def test_running_functions_find_each_other_through_a_set(cloudburst, prefix, reads_first):
    futures = []
    for own, dag in enumerate(on_each_executor(cloudburst).values()):
        steps = [["count", f"{prefix}{own}"], ["put", prefix, {own}], ["poll member", prefix, 1 - own]]
        futures.append(cloudburst.submit(dag.call({"a": [["get", prefix]] * reads_first + steps})))
    assert [cloudburst.result(future)["name"] for future in futures] == ["a", "a"]


@pytest.mark.parametrize("seats", [1, 2])
def test_a_member_that_only_a_lost_try_has_put_fails_the_call(cloudburst, prefix, tmp_path, seats):
    steps = [["end at", prefix, seats], ["count", prefix], ["put", prefix + "set", {1}], ["send"]]
    future, _ = overtaken(cloudburst, tmp_path, [*steps, *gate(tmp_path)], [["count", prefix]])
    result = cloudburst.result(future)
    assert (prefix + "set" in str(result)) == (seats == 1), result
    assert cloudburst.result(prefix) == seats


@pytest.mark.parametrize("links", ["a", "ab"])
def test_a_member_that_only_a_dead_try_has_put_fails_the_call(prefix, tmp_path, links):
    options = "--deadline", str(PATIENCE_S)
    with running(Installation(), *options, of_sidecars=["--anna-isolation"], executors=3) as cloudburst:
        steps = [["end at", prefix, 1], ["count", prefix], ["put", prefix + "set", {1}], ["send"]]
        dags = on_each_executor(cloudburst)
        future = cloudburst.submit(cloudburst.dag(links).call({"a": [*steps, *gate(tmp_path)]}))
        until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
        process = int((tmp_path / "arrived").read_text().split()[-1])
        dags.pop(process, None)
        cloudburst.run(dags.popitem()[1].call({"a": [["count", prefix]]}))
        cloudburst.kill_executor(process)
        assert prefix + "set" in error_of(cloudburst.result(future))


@pytest.mark.parametrize("verb", ["get", "send"])
def test_no_try_takes_the_member_of_a_lost_one_for_old(cloudburst, prefix, tmp_path, verb):
    voters = prefix + "set"
    steps = [["get", prefix], ["end at", voters, [1]], ["put", voters, {1}], [verb, voters]]
    future, _ = overtaken(
        cloudburst, tmp_path, [*steps, *gate(tmp_path), ["count", prefix]], [["count", prefix]]
    )
    result = cloudburst.result(future)
    assert cloudburst.result(prefix) == (2 if verb == "get" else 1), result
    assert verb == "get" or "reads it before its own put" in error_of(result)


@pytest.mark.parametrize("reads_again", [False, True])
def test_calls_that_check_and_join_a_set_take_turns(cloudburst, prefix, tmp_path, reads_again):
    def join(own):
        return [["get", prefix], ["put", prefix, {own}], *[["get", prefix]] * reads_again]

    future, _ = overtaken(cloudburst, tmp_path, [*join(0), *gate(tmp_path)], join(1))
    assert 1 in cloudburst.result(future)["read"][prefix]
    assert members(cloudburst, prefix) == {0, 1}


@pytest.mark.parametrize("sends", [False, True])
def test_a_slow_call_does_not_rely_on_an_outdated_set(cloudburst, prefix, tmp_path, sends):
    rounds = [[["get", prefix], ["compute", 0.1], ["put", prefix, {own}]] for own in range(1, 6)]
    steps = [step for steps in rounds for step in steps] + [["send"]] * sends
    future, _ = overtaken(
        cloudburst, tmp_path, [*steps, *gate(tmp_path)], [["get", prefix], ["put", prefix, {0}]]
    )
    result = cloudburst.result(future)
    assert prefix in error_of(result) if sends else 0 in result["read"][prefix]


def test_further_gets_of_a_set_do_not_end_the_turn(cloudburst, prefix, tmp_path):
    join = [["get", prefix], ["put", prefix, {1}]]
    again = [["compute", 0.1], ["get", prefix]] * 6
    future, _ = overtaken(cloudburst, tmp_path, [*join, *gate(tmp_path), *again], join)
    assert prefix in error_of(cloudburst.result(future))


def test_a_set_over_a_value_of_the_same_call_fails(cloudburst, prefix):
    future = cloudburst.single([["put", prefix, [1]], ["put", prefix, {2}]])
    assert "another kind" in error_of(cloudburst.result(future))


def upload_set(cloudburst, key, *numbers):
    program = str(FILES / "programs/put_set.py")
    command = [*cloudburst.installation.command("client", program), cloudburst.ip, key, *numbers]
    return subprocess.run(
        command, env=cloudburst.environment, timeout=PATIENCE_S, capture_output=True, check=False
    )


def test_the_upload_of_a_set_over_another_value_fails(cloudburst, prefix):
    cloudburst.result(cloudburst.single([["put", prefix, 1]]))
    assert b"another kind" in upload_set(cloudburst, prefix, "1").stderr


@pytest.mark.parametrize("origin", ["upload", "earlier call", "same call"])
def test_a_set_as_a_result_joins_the_set_under_its_output_key(cloudburst, prefix, origin):
    if origin == "upload":
        upload_set(cloudburst, prefix).check_returncode()
    elif origin == "earlier call":
        cloudburst.result(cloudburst.single([["put", prefix, set()]]))
    first = [["return", {0, 1}]] if origin != "same call" else [["put", prefix, {0}], ["return", {1}]]
    dag = cloudburst.dag("a")
    for steps in first, [["exit"]]:
        cloudburst.submit(dag.call({"a": steps}, output_key=prefix))
    counting = [["count", prefix + "calls"], ["return", {2}]]
    cloudburst.submit(dag.call({"a": counting}, output_key=prefix, client_id="id"))
    assert cloudburst.result(prefix + "calls") == 1
    read = cloudburst.run(dag.call({"a": [["get", prefix]]}))["read"]
    assert set(read[prefix]) == members(cloudburst, prefix) == {0, 1, 2}


@only_anna
def test_an_update_of_a_future_fails_at_its_first_try(cloudburst, tmp_path):
    key = cloudburst.single([["return", 1]])
    cloudburst.result(key)
    future = cloudburst.single([["note", str(tmp_path / "runs")], ["count", key]])
    until(lambda: cloudburst.store.lww(future) or runs(tmp_path / "runs") > 1, PATIENCE_S)
    assert runs(tmp_path / "runs") == 1
    error = error_of(cloudburst.result(future))
    assert key in error
    assert "output_key" in error


@only_anna
def test_put_object_lists_a_set_for_a_fill(cloudburst, prefix):
    upload_set(cloudburst, prefix, "1").check_returncode()
    assert members(cloudburst, prefix) == {1}
    assert prefix.encode() in cloudburst.store.elements("aft-cloudburst/dags")


def test_a_loser_that_polls_lets_its_producer_commit(cloudburst, prefix, tmp_path):
    item = prefix + "item"
    steps = [["get", prefix], *gate(tmp_path), ["if set", prefix, "poll", item], ["count", prefix]]
    future, producer = overtaken(cloudburst, tmp_path, steps, [["count", prefix]])
    until(lambda: runs(tmp_path / "arrived") > 1, PATIENCE_S)
    cloudburst.submit(producer.call({"a": [["put", item, 1], ["count", prefix]]}))
    # The turn of a loser ends by itself at the deadline.
    until(lambda: cloudburst.store.lww(future), PATIENCE_S / 6)
    assert cloudburst.result(prefix) == 3


def test_a_direct_call_of_a_dead_executor_runs_again(cloudburst, prefix, tmp_path):
    process, dag = on_each_executor(cloudburst).popitem()
    cloudburst.submit_directly(dag.call({"a": [["count", prefix], *gate(tmp_path)]}))
    until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
    with cloudburst.without_executor(process):
        (tmp_path / "open").touch()
    assert cloudburst.response()["name"] == "a"
    assert cloudburst.result(prefix) == 1
