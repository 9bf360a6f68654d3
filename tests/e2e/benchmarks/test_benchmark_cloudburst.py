"""`scripts/benchmark cloudburst` names what is missing, refuses wrong results, and writes the manual.

The clusters need the real Cloudburst and the real Anna, so no test runs them.
"""

from __future__ import annotations

import importlib
import itertools
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from daemon import BINARY

ROOT = Path(__file__).parents[3]
MARKED = re.compile(r"(?s)<!-- cloudburst figures -->\n(.*)<!-- /cloudburst figures -->")


@pytest.fixture
def bench(monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "scripts/bench")
    names = ("cluster", "command", "prepared", "report", "rows", "scheduler_cluster")
    modules = {name: importlib.import_module(f"benchmark.cloudburst.{name}") for name in names}
    return SimpleNamespace(clients=importlib.import_module("in_cloudburst.clients"), **modules)


def refusal(*arguments, **variables):
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("AFT_")}
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    done = subprocess.run(
        [ROOT / "scripts/benchmark", "cloudburst", *arguments],
        env={**inherited, "AFT_BIN": str(BINARY), "PATH": path, **variables},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stdout) == (2, ""), done.stderr
    return done.stderr


def test_all_missing_programs_are_named_at_once():
    said = refusal()
    for option in ("cloudburst", "python", "anna-kvs", "anna-route", "anna-cache"):
        assert f"- pass --{option} or set AFT_" in said


def test_each_wrong_setting_is_named_with_its_cause(tmp_path):
    said = refusal(
        "direkt",
        f"--cloudburst={tmp_path}",
        f"--python={sys.executable}",
        f"--compare=old={tmp_path},{tmp_path}/aft",
        AFT_BENCH_ANNA_KVS=f"{tmp_path}/kvs",
    )
    assert "there is no row direkt" in said
    assert f"cannot import Cloudburst from {tmp_path}: ModuleNotFoundError" in said
    assert f"--anna-kvs: {tmp_path}/kvs is not a program" in said
    assert f"{tmp_path} has no folder aft_cloudburst" in said
    assert f"{tmp_path}/aft is not a program" in said


def variants_of(bench, *arguments):
    return list(bench.command._variants("aft", bench.command._parser().parse_args(arguments)))


def test_a_whole_run_has_each_store_once(bench):
    setups = ["alone", "redis", "postgres", "anna", "update-atomic", "coordination-free"]
    assert [*map(str, variants_of(bench))] == setups


def test_only_aft_gets_a_deployed_variant(bench):
    variants = variants_of(bench, "--only=alone", "--only=redis", "--deployed")
    deployed = {str(variant): variant.is_deployed for variant in variants}
    assert deployed == {"alone": False, "redis": False, "redis (deployed)": True}


def test_only_aft_gets_other_clients(bench):
    variants = variants_of(bench, "--only=alone", "--only=redis", "--client=aft")
    clients = {str(variant): variant.client for variant in variants}
    assert clients == {"alone": "cloudburst", "redis": "cloudburst", "redis (client aft)": "aft"}


class RecordedMachines:
    """Notes the command and the variables of each process, and starts none."""

    def __init__(self, place):
        self.place = place
        self.commands = {}
        self.variables = {}
        self._numbers = itertools.count(1)

    def add(self):
        return SimpleNamespace(ip=f"10.0.0.{next(self._numbers)}")

    def folder(self, name):
        (self.place / name).mkdir(exist_ok=True)
        return self.place / name

    def start(self, _machine, name, command, variables, **_pipes):
        self.commands[name] = command
        self.variables[name] = variables

    def output(self, _name):
        return "ready to accept"


@pytest.mark.parametrize(
    ("is_spread", "places"), [(False, ["--place=first=10.0.0.3", "--place=second=10.0.0.4"]), (True, [])]
)
def test_only_the_clients_of_aft_scheduler_have_cloudburst(bench, tmp_path, is_spread, places):
    machines = RecordedMachines(tmp_path)
    prepared = bench.prepared.Prepared("checkout", "python", "kvs", "route", "cache")
    variant = bench.cluster.Variant("redis", "true", "adapter", transport="zeromq")
    bench.scheduler_cluster.SchedulerCluster(machines, prepared, variant, 0, is_spread)

    paths = {name: own["PYTHONPATH"] for name, own in machines.variables.items() if own}
    assert [paths[name] for name in ("executor0", "executor1", "clients")] == [
        "adapter",
        "adapter",
        "adapter:checkout",
    ]
    assert "--transport=zeromq" in machines.commands["executor0"]
    assert not any("isolation" in word for word in machines.commands["sidecar1"])
    assert [word for word in machines.commands["scheduler"] if "--place" in word] == places


class Cloudburst:
    """Runs the DAG in this process, on a dictionary."""

    def __init__(self, clients):
        self.run_steps = clients.run_steps
        self.values = {key: clients.value_of(key, "first") for key in clients.KEYS}

    def get(self, keys):
        return {key: self.values[key] for key in keys} if isinstance(keys, list) else self.values[keys]

    def put(self, key, value):
        self.values[key] = value

    def put_object(self, key, value):
        self.values[key] = value

    def get_object(self, key):
        return self.values.get(key)

    def call_dag(self, _name, arguments, direct):
        result = self.run_steps(self, *arguments["second"], self.run_steps(self, *arguments["first"]))
        return result if direct else SimpleNamespace(get=lambda: result)


def test_the_calls_of_each_row_pass_their_checks(bench):
    for name, row in bench.rows.ROWS.items():
        client = bench.clients.Client(Cloudburst(bench.clients))
        client.fill()
        turn = client.turn(row.plan, row.is_direct, calls=3, seconds=0, alone=True)
        assert len(turn["durations_s"]) == 3
        assert turn["counts"] == ([1, 2, 3] if name == "counter" else [])
    assert len(client.batch("basic", calls=3)["durations_s"]) == 3


@pytest.mark.parametrize(
    ("method", "result", "failure"),
    [
        ("call_dag", None, "a call has failed: None"),
        ("get", None, "a call that reads .* has returned"),
        ("put", True, "the store does not have what a call has put"),
    ],
)
def test_a_lost_response_read_or_write_fails_the_turn(bench, monkeypatch, method, result, failure):
    monkeypatch.setattr(bench.clients, "WAIT_MAX_S", 0)
    monkeypatch.setattr(Cloudburst, method, lambda *_: result)
    client = bench.clients.Client(Cloudburst(bench.clients))
    with pytest.raises(RuntimeError, match=failure):
        client.turn("basic", direct=True, calls=1, seconds=0, alone=True)


def test_a_lost_or_repeated_increment_fails_the_run(bench):
    bench.rows.check_counts([2, 1, 3])
    for counts in ([1, 2, 2], [1, 3]):
        with pytest.raises(RuntimeError, match="the counter is not exact"):
            bench.rows.check_counts(counts)


def results_of(bench, *variants):
    """Each variant has a setup, a label, and the milliseconds of its calls."""
    return {
        bench.cluster.Variant(setup, "aft", "python", label): bench.rows.Result([ms / 1e3], [1e3 / ms])
        for setup, label, ms in variants
    }


def test_a_run_changes_only_the_marked_parts_of_the_manual(bench, tmp_path):
    pages = ("README.md", "docs/performance.md")
    (tmp_path / "docs").mkdir()
    for page in pages:
        shutil.copy(ROOT / page, tmp_path / page)
    times = {
        "alone": 4,
        "anna": 5,
        "redis": 2,
        "postgres": 10,
        "update-atomic": 4,
        "coordination-free": 8,
    }
    results = results_of(bench, *((setup, "", ms) for setup, ms in times.items()))
    bench.report.write(tmp_path, dict.fromkeys(bench.rows.ROWS, results), "Machine: none.")

    [headlines], [table] = (MARKED.findall((tmp_path / page).read_text()) for page in pages)
    assert "| time of a call | 4 ms | 2 ms (0.50) | 10 ms (2.50) | 5 ms (1.25) |\n" in headlines
    assert "response | 4 ms | 2 ms (0.50) | 10 ms (2.50) | 5 ms (1.25) | 4 ms (1.00) | 8 ms" in table
    assert "of eight clients | 250/s | 500/s (2.00) | 100/s (0.40) |" in table
    assert table.count("\n|") == 2 + len(bench.rows.ROWS)
    for page in pages:
        assert MARKED.sub("", (tmp_path / page).read_text()) == MARKED.sub("", (ROOT / page).read_text())


@pytest.mark.parametrize(("row", "ratio"), [("direct-spread", "0.50"), ("rate-spread", "2.00")])
def test_the_baseline_counts_with_its_better_placement(bench, row, ratio):
    results = results_of(bench, ("alone", "", 5), ("alone", "other", 4), ("redis", "", 2))
    *_, line = bench.report.lines(row, results, with_processes=False)
    assert line.endswith(f"ratio {ratio}")


def test_a_compared_variant_is_shown_with_its_change(bench):
    results = results_of(bench, ("alone", "", 4), ("anna", "", 5), ("anna", "old", 6))
    *_, line = bench.report.lines("direct", results, with_processes=False)
    assert " ".join(line.split()) == "anna (old) 6 ms ratio 1.50 +20.0% to anna"
