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
        started.start(of_executors=["--outside-prefix", "outside/"], can_place=True)
        yield started


@pytest.fixture(scope="module")
def dags(cloudburst):
    """A DAG on the node whose clock is ahead, and one on the other node."""
    return [cloudburst.dag("a", on={"a": node}) for node in range(2)]


def latest(cloudburst, key):
    return load(cloudburst.nodes[0].client.get(key, fresh=True))


def test_put_object_replaces_the_write_of_a_call(cloudburst, dags, prefix):
    cloudburst.run_directly(dags[0].call({"a": [["put", prefix, "call"]]}))
    # Only the node with the slow clock is left to commit the value.
    with paused(cloudburst.nodes[0].daemon.process):
        cloudburst.put_object(prefix, "client")
    assert latest(cloudburst, prefix) == "client"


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


def test_a_later_result_replaces_an_output_key_and_an_error_does_not(cloudburst, dags, prefix):
    for number, dag in enumerate(dags):
        assert cloudburst.run(dag.call({"a": [["return", number]]}, output_key=prefix)) == number
        assert latest(cloudburst, prefix) == number
    failed = cloudburst.run(dags[0].call({"a": [["raise", "no luck"]]}, output_key=prefix))
    assert "no luck" in error_of(failed)
    assert latest(cloudburst, prefix) == 1


@contextlib.contextmanager
def paused(process):
    process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        process.send_signal(signal.SIGCONT)
