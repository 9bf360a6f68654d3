"""The workload benchmark counts the anomalies that happen, and reports none that do not."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest

from daemon import BINARY

#: Few keys, so that transactions meet, and functions that write keys that they have read.
CONTENDED = "--store redis --keys 8 --functions 3 --updates --clients 8 --value-bytes 100"
LIMITS = "--warm-up 0 --seconds 60 --transactions 100 --failures 0.05"


def run(place: Path, options: str) -> dict[str, Any]:
    """The results of each way."""
    command = [BINARY, "bench", "workload", "--json", "--work-dir", str(place), *options.split()]
    done = subprocess.run(command, capture_output=True, text=True, timeout=500, check=False)
    assert done.returncode == 0, done.stderr
    assert not list(place.glob("aft-bench-*")), "the benchmark deletes its files"
    return {way["way"]: way for way in json.loads(done.stdout)["ways"]}


@pytest.mark.parametrize("isolation", ["read-atomic", "update-atomic", "serializable"])
def test_plain_redis_has_all_anomalies_and_aft_only_those_that_it_allows(
    place: Path, isolation: str
) -> None:
    options = f"{CONTENDED} {LIMITS} --over plain,call,ipc,grpc,http --isolation {isolation}"
    ways = run(place, options)
    assert all(count > 0 for count in ways["plain"]["anomalies"].values()), ways["plain"]
    for name in ("call", "ipc", "grpc", "http"):
        way = ways[name]
        assert way["transactions"] > 0, way
        assert way["failures"] > 0, way
        lost_updates = way["anomalies"].pop("lost_updates")
        assert (lost_updates > 0) == (isolation == "read-atomic"), way
        assert not any(way["anomalies"].values()), way


def test_an_open_loop_tells_how_many_transactions_no_client_could_begin(place: Path) -> None:
    shape = "--store redis --clients 1 --keys 100 --warm-up 0 --over plain --seconds 1"
    way = run(place, f"{shape} --rate 100000")["plain"]
    assert way["unserved"] + way["transactions"] == pytest.approx(100_000, abs=2)
    assert sum(way["by_second"]) == way["transactions"]


def test_senseless_options_are_refused(place: Path) -> None:
    for options, name in (
        ("--keys 0", "--keys"),
        ("--failures 1", "--failures"),
        ("--value-bytes 5", "at least"),
    ):
        command = [BINARY, "bench", "workload", "--work-dir", str(place), *options.split()]
        done = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
        assert done.returncode != 0
        assert name in done.stderr
