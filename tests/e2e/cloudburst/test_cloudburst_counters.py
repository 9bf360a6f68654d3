"""With `--anna-isolation`, an unchanged function that gets a key and puts it back counts exactly."""

import pytest

from cloudburst_cluster import PATIENCE_S, Installation, checkout, dump, gate, running, runs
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


def test_a_direct_call_of_a_dead_executor_runs_again(cloudburst, prefix, tmp_path):
    process, dag = on_each_executor(cloudburst).popitem()
    cloudburst.submit_directly(dag.call({"a": [["count", prefix], *gate(tmp_path)]}))
    until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
    with cloudburst.without_executor(process):
        (tmp_path / "open").touch()
    assert cloudburst.response()["name"] == "a"
    assert cloudburst.result(prefix) == 1
