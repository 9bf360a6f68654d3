"""`aft bench cluster` in its short form, with real nodes and an Anna of its own. All figures must be
there.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from daemon import run


def test_it_measures_and_leaves_nothing_behind(place: Path) -> None:
    ended = run("bench", "cluster", "--quick", "--json", "--work-dir", str(place))
    assert ended.returncode == 0, ended.stderr
    report = json.loads(ended.stdout)
    kinds = [chain["kind"] for chain in report["chains"]["chains"]]
    assert kinds == ["one_node", "two_nodes", "two_nodes_reading"]
    assert report["chains"]["refused"] == 0
    assert all(chain["whole"]["p50_us"] > 0 for chain in report["chains"]["chains"])
    assert report["chains"]["round_trip"]["p50_us"] > 0
    assert report["visibility"]["commits"] > 0
    alone, two = report["traffic"]["rows"]
    assert (alone["nodes"], alone["busy"]["messages_sent"]) == (1, 0)
    assert two["gossip_bytes_per_commit"] > 0
    assert two["busy"]["cpu_ms"] > 0
    few, many = report["model"]["rows"]
    assert many["bytes_per_commit"] == pytest.approx(15 * few["bytes_per_commit"], rel=0.1)
    assert report["model"]["index_bytes_per_commit"] > 0
    for target in report["targets"]:
        assert target["is_met"] == (target["figure"] <= target["bound"]["at_most"])
    one, other, _ = report["chains"]["chains"]
    assert (one["added_trips"], one["go_on_p50_us"]) == (0, 0)
    assert other["whole"]["p50_us"] > other["functions_p50_us"] > other["go_on_p50_us"] > 0
    assert report["visibility"]["look_each"]["p50_us"] > report["visibility"]["look_takes"]["p50_us"] > 0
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
    ended = run("bench", "cluster", "--nodes", "2,50")
    assert ended.returncode == 1
    assert "49 nodes" in ended.stderr
