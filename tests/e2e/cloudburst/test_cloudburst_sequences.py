"""Consecutive functions share a run on one executor, and each keeps its own time and its own error."""

from __future__ import annotations

import importlib
import itertools
import sys
from collections import Counter

import pytest
from aft_cloudburst import CallFailed
from aft_cloudburst.testing import Cluster

from cloudburst_cluster import PATIENCE_S
from daemon import BINARY, until

NAMES = [f"f{number}" for number in range(10)]
MODULE = """
import os, time

def step(cloudburst, place, name, trouble, passed=0):
    with open(f"{place}/runs", "a") as runs:
        print(name, file=runs)
    assert (cloudburst.get(place) or 0) == passed
    cloudburst.put(place, passed + 1)
    if trouble == "raise":
        raise ValueError(name)
    if trouble == "crash" and not os.path.exists(f"{place}/crashed"):
        open(f"{place}/crashed", "w").close()
        os._exit(1)
    while trouble == "hang":
        time.sleep(0.05)
    return passed + 1
"""


@pytest.fixture
def client(tmp_path, monkeypatch):
    (tmp_path / "code").mkdir()
    (tmp_path / "code/sequence_steps.py").write_text(MODULE)
    monkeypatch.syspath_prepend(tmp_path / "code")
    monkeypatch.setenv("AFT_BIN", BINARY)
    monkeypatch.delitem(sys.modules, "sequence_steps", raising=False)
    functions = dict.fromkeys(NAMES, importlib.import_module("sequence_steps").step)
    with Cluster(executors=1) as cluster, cluster.client(timeout=PATIENCE_S) as client:
        client.deploy("chain", functions, itertools.pairwise(NAMES))
        yield client


def call(client, place, **troubles):
    arguments = {name: [str(place), name, troubles.get(name)] for name in NAMES}
    return client.call_dag("chain", arguments)


def functions_of(client, future):
    [story] = client.calls(future.id)["calls"]
    return [run["function"] for attempt in story["attempts"] for run in attempt["runs"]]


def test_an_error_names_its_function_and_undoes_the_earlier_ones(client, tmp_path):
    future = call(client, tmp_path, f4="raise")
    with pytest.raises(CallFailed) as raised:
        future.get()
    assert raised.value.function == "f4"
    assert functions_of(client, future) == NAMES[:5]
    assert client.get_object(str(tmp_path), None) is None


def test_a_crash_repeats_each_function_at_most_once(client, tmp_path):
    assert call(client, tmp_path, f5="crash").get() == len(NAMES)
    runs = Counter((tmp_path / "runs").read_text().split())
    assert runs["f5"] == 2
    assert max(runs.values()) == 2


def test_calls_shows_the_running_function_and_keeps_the_earlier_ones_after_a_cancel(client, tmp_path):
    future = call(client, tmp_path, f2="hang")
    until(lambda: functions_of(client, future) == NAMES[:3], PATIENCE_S)
    assert future.cancel()
    assert functions_of(client, future) == NAMES[:2]
