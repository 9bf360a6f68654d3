"""`aft bench ipc` and `aft bench storage` run, and their JSON has measured figures."""

from __future__ import annotations

import json
import subprocess

import pytest

from daemon import BINARY

SHORT = "--rounds 1 --seconds-per-round 0.05"


@pytest.fixture
def bench(place):
    def bench(options):
        command = [BINARY, "bench", *options.split(), "--json", "--work-dir", place]
        return json.loads(subprocess.check_output(command, timeout=300))

    return bench


def medians(ways, step):
    return {way["way"]: way["times"][step]["p50_us"] for way in ways}


def test_ipc(bench):
    (cell,) = bench("ipc --clients 2 --keys 20 --rounds 1 --seconds-per-round 1")["cells"]
    assert cell["clients"] == 2
    assert not any(way["refused"] for way in cell["ways"])
    for step in ("start", "get", "put", "commit", "transaction"):
        times = medians(cell["ways"], step)
        assert list(times) == ["echo", "sidecar", "sidecar, call"]
        assert min(times.values()) > 0


def test_storage(bench):
    stores = bench(f"storage --store embedded,redis --keys 20 {SHORT}")["stores"]
    assert [store["store"] for store in stores] == ["embedded", "redis"]
    for store in stores:
        reads, paper, *commits = (comparison["ways"] for comparison in store["comparisons"])
        # Only a store that admits a second sidecar is also read without a cache.
        assert ("sidecar" in medians(reads, "read")) == (store["store"] == "redis")
        assert [len(ways) for ways in (paper, *commits)] == [2, 3, 3, 2, 2]
        assert min(way["per_s"] for ways in (paper, *commits) for way in ways) > 0
        assert min(min(medians(ways, "commit").values()) for ways in commits) > 0
        assert store["idle"]["bytes_per_addressed_client"] > 0
