"""`aft bench cluster` and `aft bench link` in short runs, with real nodes and an Anna of their own."""

from __future__ import annotations

import json
from pathlib import Path

from daemon import run


def test_it_measures_and_leaves_nothing_behind(place: Path) -> None:
    small = ("--visible-nodes", "2", "--watch-seconds", "1")
    ended = run("bench", "cluster", *small, "--json", "--work-dir", str(place))
    assert ended.returncode == 0, ended.stderr
    report = json.loads(ended.stdout)
    assert (report["nodes"], report["commits"] > 0) == (2, True)
    assert report["seen_after"]["p99_us"] >= report["seen_after"]["p50_us"] > 0
    assert not list(place.iterdir())


def test_the_link_is_measured_beside_the_plain_ports(place: Path) -> None:
    small = ("--nodes", "3", "--simulated", "2,16", "--seconds", "0.5")
    ended = run("bench", "link", *small, "--json", "--work-dir", str(place))
    assert ended.returncode == 0, ended.stderr
    report = json.loads(ended.stdout)
    assert [way["way"] for way in report["hand_over"]] == ["plain ports", "link"]
    assert all(way["times"]["continue"]["p50_us"] > 0 for way in report["hand_over"])
    assert all(row["messages"] > 0 and row["cpu_ms"] > 0 for row in report["gossip"])
    counted = [(row["connections"], round(row["messages_per_s"])) for row in report["simulated"]]
    assert counted == [(2, 10), (30, 150)]
    assert all(row["link_cpu_share"] > 0 for row in report["simulated"])
    assert not list(place.iterdir())


def test_what_cannot_be_is_refused() -> None:
    ended = run("bench", "cluster", "--visible-nodes", "50")
    assert ended.returncode == 1
    assert "49 nodes" in ended.stderr
