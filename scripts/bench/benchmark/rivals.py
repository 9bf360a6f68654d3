"""Runs the same transactions with aft and with its rivals, and prints one table.

The options are those of `aft bench workload`, such as --keys 100.
"""

from __future__ import annotations

import contextlib
import os
import statistics
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from benchmark import servers

ROUNDS = int(os.environ.get("COMPARE_ROUNDS", "3"))
SECONDS = os.environ.get("COMPARE_SECONDS", "3")
GROUPS = os.environ.get("COMPARE_STORES", "redis,embedded,python").split(",")
POSTGRES_URL = os.environ.get("POSTGRES_URL", "")
IPC_DIR = os.environ.get("COMPARE_IPC_DIR", "")

#: For each group, the ways with their names and guarantees. The first way is the group's baseline.
RIVALS: dict[str, dict[str, tuple[str, str]]] = {
    "redis": {
        "plain": ("Redis", "none"),
        "batch": ("Redis, MULTI", "writes become visible together"),
        "own": ("Redis, WATCH and MULTI", "serializable, on one server"),
        "call": ("aft on Redis", "read-atomic, and once for each id"),
    },
    "postgres": {
        "plain": ("PostgreSQL, a statement each", "none"),
        "own": ("PostgreSQL, serializable", "serializable"),
        "call": ("aft on PostgreSQL", "read-atomic, and once for each id"),
    },
    "embedded": {
        "plain": ("fjall", "none"),
        "batch": ("fjall, a batch", "writes become visible together"),
        "call": ("aft, embedded store", "read-atomic, and once for each id"),
    },
    "python": {
        "sqlite": ("SQLite, from Python", "serializable, on one machine"),
        "dbos": ("DBOS on SQLite", "a transaction of the database, once for each id"),
        "aft": ("aft, embedded store, from Python", "serializable, and once for each id"),
        **({"ipc": (f"the sidecar in {IPC_DIR}, from Python", "its own")} if IPC_DIR else {}),
    },
}
ANOMALIES = ("lost_own_writes", "fractured_reads", "lost_updates")
HEAD = ["", "guarantee", "transactions/s", "p50", "p99", *(one.replace("_", " ") for one in ANOMALIES)]

#: The results of one round, by way.
Round = dict[str, dict[str, Any]]


def run(aft: str, group: str, options: list[str]) -> Round:
    """Run each way of a group once."""
    options = ["--seconds", SECONDS, *options]
    if group == "python":
        return {rival: from_python(aft, rival, options) for rival in RIVALS[group]}
    server = ["--postgres-url", POSTGRES_URL] if group == "postgres" and POSTGRES_URL else []
    return servers.workload(aft, "--store", group, "--over", ",".join(RIVALS[group]), *server, *options)


def from_python(aft: str, rival: str, options: list[str]) -> dict[str, Any]:
    """Run one rival of `scripts/bench/rivals.py` on a new store."""
    with tempfile.TemporaryDirectory(prefix="aft-compare-") as place, contextlib.ExitStack() as stack:
        where = {"ipc": IPC_DIR, "aft": f"{place}/ipc"}.get(rival, place)
        if rival == "aft":
            stack.enter_context(servers.sidecar(aft, Path(where), f"--data-dir={place}/data"))
        return servers.workload(aft, *servers.through(rival, where), *options)["program"]


def row(rounds: list[Round], way: str, baseline: str) -> list[str]:
    """The medians of a way with their ratios to the baseline, and the anomalies."""

    def with_ratio(figure: Callable[[dict[str, Any]], float], digits: int) -> str:
        own, base = (statistics.median(figure(one[of]) for one in rounds) for of in (way, baseline))
        return f"{own:.{digits}f} ({own / base:.2f}x)"

    transactions = sum(one[way]["transactions"] for one in rounds)
    seen = (sum(one[way]["anomalies"][kind] for one in rounds) for kind in ANOMALIES)
    return [
        with_ratio(lambda results: results["per_s"], 0),
        with_ratio(lambda results: results["latency"]["p50_us"] / 1e3, 2),
        with_ratio(lambda results: results["latency"]["p99_us"] / 1e3, 2),
        *(f"{1e4 * count / transactions:.1f}" for count in seen),
    ]


def main(aft: str, options: list[str]) -> None:
    """Print the table in Markdown."""
    if unknown := set(GROUPS) - set(RIVALS):
        sys.exit(f"COMPARE_STORES names {', '.join(unknown)}: choose from {', '.join(RIVALS)}")
    lines = [HEAD, ["---"] * len(HEAD)]
    for group in GROUPS:
        rounds = [run(aft, group, options) for _ in range(ROUNDS)]
        baseline = next(iter(RIVALS[group]))
        lines += [[*about, *row(rounds, way, baseline)] for way, about in RIVALS[group].items()]
    print(f"Medians of {ROUNDS} rounds, with ratios to the first row of each group.")
    print("Times are in milliseconds. Anomalies are among 10,000 transactions.\n")
    print("\n".join(f"| {' | '.join(line)} |" for line in lines))
