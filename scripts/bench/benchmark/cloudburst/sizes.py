"""`scripts/benchmark cloudburst-sizes`: each large job and a tenth of it, through each interface."""

from __future__ import annotations

import argparse
import contextlib
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from benchmark import marks
from benchmark.cloudburst import stores
from benchmark.cloudburst.cluster import Variant
from benchmark.cloudburst.command import ROOT
from benchmark.cloudburst.machines import Machines
from benchmark.cloudburst.prepared import Prepared, absolute, add_settings, faults_of_machine
from benchmark.cloudburst.scheduler_cluster import TRANSPORTS
from benchmark.cloudburst.sized_cluster import SizedCluster
from benchmark.figure import Figure

MARK = "size figures"
_COMMAND = "scripts/benchmark cloudburst-sizes"
_SETTINGS = "cloudburst", "python"
#: The client and the executors' transport of each column.
_COLUMNS = {
    "our client": ("aft", "call"),
    "Cloudburst's": ("cloudburst", "call"),
    "HTTP": ("http", "call"),
    "ours, over ZeroMQ IPC": ("aft", "zeromq"),
}
_OURS = ("aft",)
_STUB_CALLS = 20_000


class Job(NamedTuple):
    """The lines of one job. `sized_jobs.py` has its code under the same name."""

    title: str
    sizes: tuple[int, ...]
    clients: tuple[str, ...] = ("aft", "cloudburst", "http")


JOBS = {
    "result": Job("a result of {:,} KiB between two functions", (102, 1024, 5120, 51_200)),
    "travel": Job("the same with {:,} KiB, on two nodes", (102, 1024, 5120, 51_200)),
    "reference": Job("a reference of {:,} KiB", (5120, 51_200), ("aft", "cloudburst")),
    "fan": Job("a fan of {:,} functions with one put each", (10, 100)),
    "keys": Job("{:,} keys read and written", (100, 1000)),
    "members": Job("adding to a set of {:,} members, and reading it", (10_000, 100_000)),
    "sets": Job("adding to {:,} sets", (30, 300)),
    "dags": Job("a call beside {:,} deployed DAGs", (100, 1000)),
    "clients": Job("{:,} clients that each wait for a future", (100, 1000), _OURS),
    "stubs": Job(f"{_STUB_CALLS:,} calls on {{:,}} executors that do nothing", (10, 100), _OURS),
    # These calls never end, so the job comes last.
    "parked": Job("submitting {:,} calls that wait", (5_000, 50_000), _OURS),
}


def main(program: str, arguments: list[str]) -> int:
    """Returns 2 if something is missing, and 1 if a call has failed or has had a wrong result."""
    options = _parser().parse_intermixed_args(arguments)
    prepared = Prepared(options.cloudburst, options.python)
    if faults := list(_faults(prepared, options.jobs)):
        print(f"{_COMMAND} cannot run:", *faults, sep="\n- ", file=sys.stderr)
        return 2
    if options.check:
        return 0
    place = Path(tempfile.mkdtemp(prefix="aft-bench-"))
    try:
        lines = _measure(absolute(program), prepared, options.jobs or list(JOBS), place)
    except RuntimeError as error:
        print(f"Failed: {error}\nThe logs are in {place}", file=sys.stderr)
        return 1
    shutil.rmtree(place)
    if not options.jobs:
        head = [
            "job",
            *_COLUMNS,
            "scheduler: processor time",
            "its added memory",
            "that of the sidecars",
        ]
        table = marks.table_of([head, *lines])
        marks.replace(ROOT / marks.PAGE, MARK, f"\n{marks.machine(program)}.\n\n{table}\n")
        print(f"Written: {marks.PAGE}")
    return 0


def _measure(program: str, prepared: Prepared, names: list[str], place: Path) -> list[list[str]]:
    lines = []
    with contextlib.ExitStack() as stack:
        clusters = {}
        for transport in TRANSPORTS:
            variant = Variant(stores.REDIS, program, str(ROOT / "python"), transport=transport)
            machines = stack.enter_context(Machines(place / transport))
            clusters[transport] = SizedCluster(machines, prepared, variant)
        for name in names:
            for size in JOBS[name].sizes:
                lines.append([JOBS[name].title.format(size), *_cells_of(name, size, clusters)])
                print(" | ".join(lines[-1]), flush=True)
    return lines


def _cells_of(name: str, size: int, clusters: dict[str, SizedCluster]) -> list[str]:
    """Give the time in each column, and then what the daemons have needed in the first one."""
    job = JOBS[name]
    times: list[str] = []
    costs: list[str] = []
    for client, transport in _COLUMNS.values():
        # The jobs for our client alone measure the scheduler, which does not know of transports.
        if client not in job.clients or (job.clients == _OURS and transport != TRANSPORTS[0]):
            times.append("")
            continue
        cluster = clusters[transport]
        if client == "aft":
            cluster.run("prepare", name, size)
        with cluster.stubs(size) if name == "stubs" else contextlib.nullcontext():
            time, *own_costs = _run(cluster, client, name, size)
        times.append(time)
        costs = costs or own_costs
    return [*times, *costs]


def _run(cluster: SizedCluster, client: str, name: str, size: int) -> list[str]:
    cluster.reset_peaks()
    sizes, busy_s = cluster.peak_bytes(), cluster.machines.processor_s()["scheduler"]
    seconds, repetitions = map(float, cluster.run(client, name, size).split())
    busy_s = (cluster.machines.processor_s()["scheduler"] - busy_s) / repetitions
    added = {daemon: max(0, peak - sizes[daemon]) for daemon, peak in cluster.peak_bytes().items()}
    memory = added.pop("scheduler"), sum(added.values())
    return [_time(seconds), _time(busy_s), *(f"{amount / 2**20:,.0f} MiB" for amount in memory)]


def _time(seconds: float) -> str:
    return Figure("", "us", 0).amount(1e6 * seconds)


def _faults(prepared: Prepared, names: list[str]) -> Iterator[str]:
    for name in names:
        if name not in JOBS:
            yield f"there is no job {name}: choose from {', '.join(JOBS)}"
    with tempfile.TemporaryDirectory() as place:
        yield from prepared.faults(place, _SETTINGS)
    yield from stores.faults(stores.REDIS)
    yield from faults_of_machine()


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        _COMMAND,
        description="Times large calls on Redis through each interface. A whole run takes 4 minutes, "
        "and writes docs/performance.md. It needs root.",
    )
    parser.add_argument("jobs", nargs="*", metavar="JOB", help=f"only print these: {', '.join(JOBS)}")
    add_settings(parser, _SETTINGS)
    parser.add_argument("--check", action="store_true", help="only check that nothing is missing")
    return parser
