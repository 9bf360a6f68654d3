"""Measures transactions with and without aft, and draws the results.

figures.py measure AFT RESULTS.json       runs `aft bench workload` with many options
figures.py draw RESULTS.json DIRECTORY    writes the pictures as SVG and PNG
"""

from __future__ import annotations

import contextlib
import json
import os
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import rig

#: Seconds for each way in each run.
SECONDS = float(os.environ.get("FIGURES_SECONDS", "5"))
STORES = os.environ.get("FIGURES_STORES", "redis,embedded,anna,dynamodb,s3").split(",")
#: Further options of each run, such as "--keys 100".
OPTIONS = os.environ.get("FIGURES_OPTIONS", "").split()
NODES = (1, 2, 3, 4)
#: Seconds before a node is killed, while the node is down, and after its restart.
PHASE_S = max(SECONDS, 4.0)

#: For each picture with a line: the options for each value.
SERIES: dict[str, dict[float, str]] = {
    "clients": {n: f"--clients {n}" for n in (1, 4, 16, 64)},
    "skew": {z: f"--zipf {z}" for z in (0, 0.5, 1, 1.5, 2)},
    "reads": {reads / 10: f"--reads {reads} --writes {10 - reads}" for reads in (0, 2, 4, 6, 8, 10)},
    "length": {n: f"--functions {n}" for n in (1, 2, 4, 8, 16)},
}


def measure(aft: str) -> dict[str, Any]:
    """Run everything that the pictures show. The results of each run are by way."""

    def run(options: str, ways: str = "plain,call", seconds: float = SECONDS) -> dict[str, Any]:
        return rig.workload(aft, f"--over={ways}", f"--seconds={seconds}", *options.split(), *OPTIONS)

    series = {
        name: [{"x": x, "ways": run(f"--store redis {options}")} for x, options in runs.items()]
        for name, runs in SERIES.items()
    }
    series["nodes"] = [{"x": count, "ways": on_nodes(aft, count)} for count in NODES]
    collection = {
        name: run(f"--store redis --sidecar-option=--collect-garbage={is_on}", "call", 3 * PHASE_S)[
            "call"
        ]
        for name, is_on in (("on", "true"), ("off", "false"))
    }
    with rig.s3() if "s3" in STORES else contextlib.nullcontext() as s3:
        stores = {
            store: run(f"--store {store}" + f" --s3-url {s3}" * (store == "s3")) for store in STORES
        }
    return {"stores": stores, "series": series, "collection": collection, "failure": failure(aft)}


class Cluster:
    """Sidecars on one Redis."""

    def __init__(self, aft: str, count: int, servers: contextlib.ExitStack) -> None:
        place = Path(servers.enter_context(tempfile.TemporaryDirectory(prefix="aft-figures-")))
        self._aft, self._servers = aft, servers
        self._redis = servers.enter_context(rig.redis(place))
        self._directories = [place / str(number) for number in range(count)]
        self.nodes = [self.start(number) for number in range(count)]

    def start(self, number: int) -> Any:
        """Start a node, also after it was killed."""
        options = ("--storage=redis", f"--redis-url={self._redis}", f"--port-offset={10 * number}")
        return self._servers.enter_context(rig.sidecar(self._aft, self._directories[number], *options))

    def run(self, seconds: float) -> dict[str, Any]:
        """Run Python clients that spread their transactions over the nodes."""
        program = rig.through("nodes", ",".join(map(str, self._directories)))
        return rig.workload(self._aft, *program, f"--seconds={seconds}", *OPTIONS)

    def wait_for_clients(self) -> None:
        """Wait until the measurement runs: the first transaction of a client replaces a first value."""
        import aft

        with aft.Client(self._directories[0]) as client:
            until = time.monotonic() + 10 * rig.READY_WITHIN_S
            # Each value begins with the number of its transaction, which is 0 for the first values.
            while not any((client.get("bench-00000000") or b"")[:8]):
                if time.monotonic() > until:
                    sys.exit("the clients have not begun")
                time.sleep(0.05)


@contextlib.contextmanager
def cluster_of(aft: str, count: int) -> Iterator[Cluster]:
    """Start a cluster, and end it afterwards."""
    with contextlib.ExitStack() as servers:
        yield Cluster(aft, count, servers)


def on_nodes(aft: str, count: int) -> dict[str, Any]:
    """Measure with a number of nodes."""
    with cluster_of(aft, count) as cluster:
        return cluster.run(SECONDS)


def failure(aft: str) -> dict[str, Any]:
    """Kill one of two nodes, and start it again. The times count from the start of the measurement."""
    with cluster_of(aft, 2) as cluster, ThreadPoolExecutor(1) as thread:
        running = thread.submit(cluster.run, 3 * PHASE_S)
        cluster.wait_for_clients()
        # The benchmark's warm-up takes one second.
        began = time.monotonic() + 1
        time.sleep(1 + PHASE_S)
        cluster.nodes[1].kill()
        killed_s = time.monotonic() - began
        time.sleep(PHASE_S)
        cluster.start(1)
        back_s = time.monotonic() - began
        return {"killed_s": killed_s, "back_s": back_s, **running.result()["program"]}


def main() -> None:
    """Measure or draw."""
    what, first, second = sys.argv[1:]
    if what == "measure":
        Path(second).write_text(json.dumps(measure(first), indent=1))
        return
    import pictures

    pictures.save(json.loads(Path(first).read_text()), Path(second))


if __name__ == "__main__":
    main()
