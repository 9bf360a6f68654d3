"""The soak benchmark for a few seconds. The test checks that it measures, and not the results."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

from daemon import BINARY


def test_it_samples_and_compares(place: Path) -> None:
    options = "--keys 200 --seconds 2 --sample-each 0.5 --compare-rounds 2 --compare-seconds 0.5"
    command = [BINARY, "bench", "soak", "--json", "--work-dir", str(place)]
    done = subprocess.run(
        [*command, *options.split()],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    first, *_, last = report["samples"]
    assert last["transactions"] > first["transactions"]
    assert last["store_versions"] >= 200
    assert {fit["figure"] for fit in report["growth"]["fits"]} >= {"memory, bytes", "disk, bytes"}
    assert report["collecting"]["transactions_per_s"]["sidecar"] > 0
    assert report["collecting"]["server_cpu_us"]["floor"] > 0
    assert not list(place.glob("aft-bench-*")), "the benchmark deletes its files"
