"""A write outside of a transaction follows the calls that have answered, whatever the clocks say."""

import contextlib
import signal
from pathlib import Path

import pytest

from cloudburst_cluster import PATIENCE_S, Cloudburst, Installation, error_of, gate, load, runs
from daemon import until


@pytest.fixture(scope="module")
def cloudburst():
    """The first node's clock is ahead, and gossip is slow enough that no write can rely on it."""
    [library] = Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")
    ahead = {"LD_PRELOAD": str(library), "FAKETIME": "+20", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
    with contextlib.ExitStack() as cleanup:
        started = Cloudburst(Installation(), cleanup, "--gossip-interval", "2s", of_first_node=ahead)
        started.start(of_executors=["--outside-prefix", "outside/"])
        yield started


@pytest.fixture(scope="module")
def dags(cloudburst):
    """A DAG on the node whose clock is ahead, and one on the other node."""
    by_node = {}
    while len(by_node) < 2:
        dag = cloudburst.dag("a")
        by_node[cloudburst.run_directly(dag.call({}))["ip"]] = dag
    return [by_node[node.name] for node in cloudburst.nodes]


def latest(cloudburst, key):
    return load(cloudburst.nodes[0].client.get(key, fresh=True))


def test_put_object_replaces_the_write_of_a_call(cloudburst, dags, prefix):
    # Only the executors on the node with the slow clock are left to commit the value.
    ahead = cloudburst.executors()[::2]
    for number in range(3):
        cloudburst.run_directly(dags[0].call({"a": [["put", prefix, "call"]]}))
        with paused(ahead):
            cloudburst.put_object(prefix, number)
        assert latest(cloudburst, prefix) == number


@pytest.mark.parametrize("verb", ["put", "put in child"])
def test_an_outside_put_follows_a_call_that_answered_after_its_function_began(
    cloudburst, dags, prefix, tmp_path, verb
):
    key = "outside/" + prefix
    cloudburst.submit_directly(dags[1].call({"a": [*gate(tmp_path), [verb, key, "outside"]]}))
    until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
    cloudburst.run_directly(dags[0].call({"a": [["put", key, "earlier"]]}))
    (tmp_path / "open").touch()
    cloudburst.response()
    assert latest(cloudburst, key) == "outside"


def test_an_error_replaces_an_earlier_result_under_its_output_key(cloudburst, dags, prefix):
    assert cloudburst.run(dags[0].call({"a": [["return", 1]]}, output_key=prefix)) == 1
    cloudburst.submit(dags[1].call({"a": [["raise", "no luck"]]}, output_key=prefix))
    # The executor takes this call after it has written the error.
    cloudburst.run_directly(dags[1].call({}))
    assert "no luck" in error_of(latest(cloudburst, prefix))


@contextlib.contextmanager
def paused(processes):
    for process in processes:
        process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for process in processes:
            process.send_signal(signal.SIGCONT)
