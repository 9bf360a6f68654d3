"""The store, and no scheduler, guards sets. A deleted set takes new members."""

import re
import signal
import subprocess

import pytest

from cloudburst_cluster import FILES, PATIENCE_S, Installation, error_of, gate, running, runs
from cloudburst_stores import only_anna
from daemon import BINARY, until


def deployed(*of_sidecars):
    return running(Installation(), "--deadline", str(PATIENCE_S), of_sidecars=of_sidecars)


@pytest.fixture(scope="module")
def cloudburst():
    with deployed("--anna-isolation") as started:
        yield started


def on_each_executor(cloudburst):
    dags = {}
    while len(dags) < 2:
        dag = cloudburst.dag("a")
        dags[cloudburst.run(dag.call({}))["process"]] = dag
    return dags.values()


def read(cloudburst, key):
    return sorted(cloudburst.result(cloudburst.single([["get", key]]))["read"][key] or ())


def delete(cloudburst, key):
    for node in cloudburst.nodes:
        subprocess.run([BINARY, "delete", "--ipc-dir", node.daemon.ipc, key], check=True)


def upload(cloudburst, key, number):
    program = str(FILES / "programs/put_set.py")
    command = [*cloudburst.installation.command("client", program), cloudburst.ip, key, str(number)]
    return subprocess.run(
        command, env=cloudburst.environment, timeout=PATIENCE_S, capture_output=True, check=False
    )


@pytest.mark.parametrize("orders", [(17, 17), (17, 18)])
def test_a_paused_scheduler_lets_only_one_update_of_a_set_commit(cloudburst, prefix, tmp_path, orders):
    futures = []
    for dag, order in zip(on_each_executor(cloudburst), orders, strict=True):
        steps = [["get", prefix], *gate(tmp_path), ["put", prefix, {order}], ["put", prefix + "paid", 1]]
        futures.append(cloudburst.submit(dag.call({"a": steps})))
    until(lambda: runs(tmp_path / "arrived") == 2, PATIENCE_S)
    cloudburst.scheduler().send_signal(signal.SIGSTOP)
    try:
        (tmp_path / "open").touch()
        until(lambda: any(map(cloudburst.store.lww, futures)), PATIENCE_S)
    finally:
        cloudburst.scheduler().send_signal(signal.SIGCONT)
    seen = [cloudburst.result(future)["read"][prefix] for future in futures]
    assert seen in ([None, [orders[0]]], [[orders[1]], None])


def test_of_two_calls_that_poll_a_set_only_one_gets_a_common_member(cloudburst, prefix, tmp_path):
    futures = []
    for own, dag in enumerate(on_each_executor(cloudburst)):
        claim = [["get", prefix], *gate(tmp_path), ["put", prefix, {17, own}]]
        futures.append(cloudburst.submit(dag.call({"a": [*claim, ["poll member", prefix, 1 - own]]})))
    until(lambda: runs(tmp_path / "arrived") == 2, PATIENCE_S)
    (tmp_path / "open").touch()
    assert sum(isinstance(cloudburst.result(future), dict) for future in futures) == 1


def test_a_branch_collects_the_members_of_two_siblings_that_update_its_set(cloudburst, prefix):
    steps = {name: [["get", prefix], ["put", prefix, {name}]] for name in "ab"}
    steps["d"] = [["poll member", prefix, name] for name in "ab"]
    assert isinstance(result := cloudburst.run(cloudburst.dag("ae be cd de").call(steps)), dict), result


def test_a_function_puts_back_the_members_that_an_earlier_one_has_read(cloudburst, prefix):
    cloudburst.result(cloudburst.single([["put", prefix, {1}]]))
    cloudburst.run(cloudburst.dag("ab").call({"a": [["get", prefix]], "b": [["put", prefix, {1, 2}]]}))
    assert read(cloudburst, prefix) == [1, 2]


def test_calls_that_only_add_to_a_set_run_once(cloudburst, prefix, tmp_path):
    dags, futures = list(on_each_executor(cloudburst)), []
    for own in range(20):
        steps = [["note", str(tmp_path / "runs")], ["put", prefix, {own}], ["put", f"{prefix}{own}", 1]]
        futures.append(cloudburst.submit(dags[own % 2].call({"a": steps})))
    list(map(cloudburst.result, futures))
    assert len(cloudburst.store.elements(prefix)) == runs(tmp_path / "runs") == 20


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
    assert read(cloudburst, prefix) == [2, 3, 4]


def test_a_set_under_a_committed_value_takes_no_members(cloudburst, prefix):
    for value in {1}, "a value":
        cloudburst.result(cloudburst.single([["put", prefix, value]]))
    assert "another kind" in error_of(cloudburst.result(cloudburst.single([["put", prefix, {2}]])))
    assert b"another kind" in upload(cloudburst, prefix, 2).stderr


@only_anna
def test_without_isolation_levels_a_deleted_set_refuses_members(prefix):
    with deployed() as cloudburst:
        cloudburst.result(cloudburst.single([["put", prefix, {1}]]))
        delete(cloudburst, prefix)
        assert "was deleted" in error_of(cloudburst.result(cloudburst.single([["put", prefix, {2}]])))
        assert b"was deleted" in upload(cloudburst, prefix, 2).stderr
