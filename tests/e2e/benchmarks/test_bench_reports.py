"""Each benchmark runs, and its JSON has measured figures under the names that the releases gave them."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from daemon import BINARY, run

SHORT = "--rounds 1 --seconds-per-round 0.05"


@pytest.fixture
def bench(place):
    def bench(options):
        # `--python` starts the first python3 of the path, which needs pyzmq.
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        command = [BINARY, "bench", *options.split(), "--json", "--work-dir", place]
        return json.loads(subprocess.check_output(command, env=os.environ | {"PATH": path}, timeout=300))

    return bench


def assert_positive(figures, names):
    assert {name: figures[name] for name in names.split() if not figures[name] > 0} == {}


def test_commit(bench):
    report = bench(f"commit --committers 1,2 {SHORT}")
    for figures in (report["append_and_sync"], *report["store"], *report["sidecar"]):
        assert_positive(figures, "committers commits_per_s p50_us p99_us gain")
    assert [(one["committers"], one["gain"] == 1) for one in report["store"]] == [(1, True), (2, False)]
    rates = [row["sidecar"]["per_s"] for row in report["rows"]]
    assert rates == [one["commits_per_s"] for one in report["sidecar"]]


@pytest.mark.parametrize(
    ("flags", "clients"), [("--python", ["rust", "python"]), ("--python --no-python", ["rust"])]
)
def test_ipc(bench, flags, clients):
    report = bench(
        f"ipc {flags} --clients 2 --keys 20 --idle-seconds 0 --rounds 1 --seconds-per-round 1"
    )
    assert [cell["client"] for cell in report["cells"]] == clients
    assert (report["python_missing"] is None) == ("python" in clients)
    for cell in report["cells"]:
        assert (cell["clients"], cell["failed"], cell["ways"][1]["way"]) == (2, 0, "sidecar")
        operations = {one["operation"]: one for one in cell["operations"]}
        assert {"start", "get", "put", "commit", "transaction"} <= operations.keys()
        for compared in (cell["transactions_per_s"], operations["transaction"]["p50_us"]):
            assert_positive(compared, "floor sidecar ratio")


def test_anna(bench):
    report = bench(
        f"anna --value-bytes 100 --writes 2 --outstanding 2 --keys 20 --log-commits 150 {SHORT}"
    )
    (latency,) = report["latency"]
    assert [name for name, _ in latency["direct"]][::3] == ["first_put", "known_put", "expected_commit"]
    for figures in (latency["sidecar"], *dict(latency["direct"]).values()):
        assert_positive(figures, "p50_us p99_us p50_ratio p99_ratio")
    for name in ("new_keys", "known_keys", "direct", "sidecar"):
        assert_positive(report["rates"][name], "done_per_s operations messages")
    assert report["rates"]["direct"]["operations"] > report["rates"]["new_keys"]["operations"]
    for start in report["growth"]["starts"]:
        assert start["before"]["commits"] >= 150
        assert 0 < start["after"]["commits"] <= start["before"]["commits"]
    assert {*report["targets"][0]} >= {"what", "figure", "bound", "is_met"}


def test_anna_needs_a_key_for_each_write():
    ended = run("bench", "anna", "--writes", "5", "--keys", "4")
    assert (ended.returncode, ended.stderr) == (1, "aft: 5 writes need as many keys\n")


def test_storage(bench):
    report = bench(f"storage --store embedded,redis --keys 20 {SHORT}")
    for store in report["stores"]:
        for commits in store["commits"]:
            assert [times["p50_us"] > 0 for times in commits["times"]] == [True] * 3
            assert min(commits["per_s"]) > 0
        assert store["paced"]["cached"] == store["comparisons"][0]["ways"][-1]["times"]["read"]
        assert (store["paced"]["uncached"] is None) == (store["store"] == "embedded")
        assert min(store["paper"]["per_s"]) > 0
        assert_positive(store["idle"], "bytes_per_addressed_client")
    assert len(report["targets"]) == 6
