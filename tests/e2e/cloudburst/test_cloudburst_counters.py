"""With isolation levels, a call that writes is serializable, so counters and rules over keys hold."""

import pytest

from cloudburst_cluster import (
    PATIENCE_S,
    Dag,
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


@pytest.fixture(scope="module")
def cloudburst():
    with running(
        Installation(), "--deadline", str(PATIENCE_S), of_sidecars=["--anna-isolation"]
    ) as started:
        yield started


def test_all_kinds_of_calls_count_exactly_from_a_plain_value(cloudburst, prefix, tmp_path):
    # On Anna, the first value may date from before the sidecars.
    (cloudburst.store if cloudburst.other_store else cloudburst.anna).put_object(
        prefix, dump(100).SerializeToString()
    )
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


def withdraw_from_both(cloudburst, dag, prefix, place, puts_back=False):
    """Let two calls read two keys and each empty one. Give what they have read of the other key."""
    keys = [prefix + "a", prefix + "b"]
    for key in keys:
        cloudburst.put_object(key, 10)
    others = {}
    for own, other in (keys, keys[::-1]):
        steps = [["get", own], ["get", other], *gate(place), ["put", own, 0]]
        steps += [["put back", other]] if puts_back else []
        others[cloudburst.submit(dag.call({"a": steps}))] = other
    with at_gate(place, calls=2):
        pass
    return sorted(cloudburst.result(future)["read"][other] for future, other in others.items())


@pytest.mark.parametrize("links", ["a", "ab", "ac bc"])
def test_a_rule_over_two_keys_holds_by_default(cloudburst, prefix, tmp_path, links):
    dag = cloudburst.dag(links)
    keys = [prefix + "a", prefix + "b"]
    for key in keys:
        cloudburst.put_object(key, 10)
    futures = []
    for own, other in (keys, keys[::-1]):
        check = [["get", other], *gate(tmp_path), ["if set", other, "put", own, 0]]
        futures.append(cloudburst.submit(dag.call({"a": check})))
    with at_gate(tmp_path, calls=2):
        pass
    assert all(isinstance(cloudburst.result(future), dict) for future in futures)
    assert sorted(map(cloudburst.result, keys)) == [0, 10]


@pytest.mark.parametrize(("puts_back", "seen"), [(False, [10, 10]), (True, [0, 10])])
def test_a_deployed_dag_can_name_a_level_that_checks_only_updates(
    cloudburst, prefix, tmp_path, puts_back, seen
):
    dag = Dag(f"skew-{puts_back}", "a")
    program = """
        import functions
        name = sys.argv[2]
        aft_cloudburst.deploy(connection, name, {name + "a": functions.obey}, isolation="update-atomic")
    """
    deployed = cloudburst.python(program, dag.name)
    assert deployed.returncode == 0, deployed.stderr
    assert withdraw_from_both(cloudburst, dag, prefix, tmp_path, puts_back) == seen


def test_calls_have_the_default_level_of_their_sidecars(prefix, tmp_path):
    of_sidecars = ["--anna-isolation", "--default-isolation", "update-atomic"]
    with running(Installation(), of_sidecars=of_sidecars) as cloudburst:
        assert withdraw_from_both(cloudburst, cloudburst.dag("a"), prefix, tmp_path) == [10, 10]


def test_a_call_commits_nothing_from_a_value_that_a_script_has_replaced(cloudburst, prefix, tmp_path):
    cloudburst.put_object(prefix, 1)
    future = cloudburst.single([["get", prefix], *gate(tmp_path), ["put", prefix + "bill", 1]])
    with at_gate(tmp_path):
        cloudburst.nodes[1].client.put(prefix, dump(2).SerializeToString())
    assert cloudburst.result(future)["read"] == {prefix: 2}


def test_a_call_that_only_reads_has_no_conflict(cloudburst, prefix, tmp_path):
    cloudburst.put_object(prefix, 1)
    future = overtaken(cloudburst, tmp_path, [["get", prefix], *gate(tmp_path)], [["count", prefix]])
    assert cloudburst.result(future)["read"] == {prefix: 1}
    assert runs(tmp_path / "arrived") == 1


@pytest.mark.parametrize("verb", ["count", "get"])
def test_a_slow_call_does_not_starve_beside_quick_ones(cloudburst, prefix, tmp_path, verb):
    dag = cloudburst.dag("a")
    steps = [
        [verb, prefix],
        ["note", str(tmp_path / "runs")],
        ["compute", 0.5],
        ["put", prefix + "x", 1],
    ]
    future = cloudburst.submit(dag.call({"a": steps}))
    calls = int(verb == "count")
    # At the scheduler, the get of a future would wait, and leave the key alone meanwhile.
    while not cloudburst.nodes[0].client.get(future):
        cloudburst.run_directly(dag.call({"a": [["count", prefix]]}))
        calls += 1
        assert runs(tmp_path / "runs") <= 4
    assert cloudburst.result(prefix) == calls


def overtaken(cloudburst, place, slow_steps, quick_steps, **fields):
    """Run a call while another one stands at its gate. Give the future of the slow one."""
    dag = cloudburst.dag("a")
    future = cloudburst.submit(dag.call({"a": slow_steps}, **fields))
    with at_gate(place):
        cloudburst.run(dag.call({"a": quick_steps}))
    return future


def test_an_output_key_counts_exactly(cloudburst, prefix, tmp_path):
    cloudburst.store.put_object(prefix, dump(0).SerializeToString())
    steps = [["get", prefix], *gate(tmp_path), ["return next", prefix]]
    future = overtaken(cloudburst, tmp_path, steps, [["put", prefix, 10]], output_key=prefix)
    assert cloudburst.result(future) == cloudburst.result(prefix) == 11


@pytest.mark.parametrize("has_output_key", [False, True], ids=["lasting", "expiring"])
def test_a_call_that_writes_can_read_a_future(cloudburst, prefix, has_output_key):
    part = cloudburst.single([["return", 1]], response_key=(prefix + "output") * has_output_key)
    result = cloudburst.result(cloudburst.single([["get", part], ["count", prefix]], Reference(part)))
    assert isinstance(result, dict), result
    assert (result["inputs"], result["read"], cloudburst.result(prefix)) == ([1], {part: 1}, 1)


@only_anna
def test_an_update_of_a_future_fails_at_its_first_attempt(cloudburst, tmp_path):
    key = cloudburst.single([["return", 1]])
    cloudburst.result(key)
    error = error_of(
        cloudburst.result(cloudburst.single([["note", str(tmp_path / "runs")], ["count", key]]))
    )
    assert f"{key} is the key of a future" in error
    assert (runs(tmp_path / "runs"), cloudburst.result(key)) == (1, 1)


def test_a_loser_that_polls_lets_its_producer_commit(cloudburst, prefix, tmp_path):
    item = prefix + "item"
    steps = [["get", prefix], *gate(tmp_path), ["if set", prefix, "poll", item], ["count", prefix]]
    future = overtaken(cloudburst, tmp_path, steps, [["count", prefix]])
    until(lambda: runs(tmp_path / "arrived") > 1, PATIENCE_S)
    cloudburst.single([["put", item, 1], ["count", prefix]])
    # At the deadline, the loser would fail and so end its turn anyway.
    until(lambda: cloudburst.store.lww(future), PATIENCE_S / 6)
    assert cloudburst.result(prefix) == 3


def test_a_direct_call_of_a_dead_executor_runs_again(cloudburst, prefix, tmp_path):
    dag = cloudburst.dag("a")
    cloudburst.submit_directly(dag.call({"a": [["count", prefix], *gate(tmp_path)]}))
    until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
    with cloudburst.without_executor(int((tmp_path / "arrived").read_text())):
        (tmp_path / "open").touch()
    assert cloudburst.response()["name"] == "a"
    assert cloudburst.result(prefix) == 1
