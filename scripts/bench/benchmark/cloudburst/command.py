"""The options of `scripts/benchmark cloudburst`, and the course of a run."""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from benchmark import marks
from benchmark.cloudburst import report, stores
from benchmark.cloudburst.alone_cluster import AloneCluster
from benchmark.cloudburst.cluster import ALONE, CLIENT_KINDS, SETUPS, Cluster, Variant
from benchmark.cloudburst.machines import Machines
from benchmark.cloudburst.prepared import SETTINGS, Prepared, absolute, add_settings, faults_of_machine
from benchmark.cloudburst.rows import ROWS, Layout, measure
from benchmark.cloudburst.scheduler_cluster import TRANSPORTS, SchedulerCluster

ROOT = Path(__file__).resolve().parents[4]
_COMMAND = "scripts/benchmark cloudburst"
_ON_TWO_NODES = "one executor on each node"


def main(program: str, arguments: list[str]) -> int:
    """Returns 2 if something is missing, and 1 if a call has failed or has had a wrong result."""
    options = _parser().parse_intermixed_args(arguments)
    prepared = Prepared(**{name: getattr(options, name) for name in SETTINGS})
    variants = list(_variants(absolute(program), options))
    if faults := list(_faults(prepared, variants, options)):
        print(f"{_COMMAND} cannot run:", *faults, sep="\n- ", file=sys.stderr)
        return 2
    if options.check:
        return 0
    place = Path(tempfile.mkdtemp(prefix="aft-bench-"))
    try:
        results = _measure(prepared, variants, options, place)
    except RuntimeError as error:
        print(f"Failed: {error}\nThe logs are in {place}", file=sys.stderr)
        return 1
    shutil.rmtree(place)
    choices = (
        options.rows,
        options.only,
        options.compare,
        options.adapter,
        options.deployed,
        options.in_memory,
        options.client,
        options.transport,
    )
    if not any(choices) and options.effort >= 1:
        machine = f"{marks.machine(program)}, {prepared.versions()}."
        report.write(options.root, results, machine)
        print(f"Written: {marks.PAGE}, README.md")
    return 0


def _measure(
    prepared: Prepared, variants: list[Variant], options: argparse.Namespace, place: Path
) -> dict[str, report.Results]:
    rows = {name: ROWS[name] for name in options.rows or ROWS}
    results = {}
    for layout in dict.fromkeys(row.layout for row in rows.values()):
        with contextlib.ExitStack() as stack:
            clusters: list[Cluster] = []
            for number, variant in enumerate(_variants_in(layout, variants)):
                machines = stack.enter_context(
                    Machines(place / f"{layout.name}{number}-{variant.setup}")
                )
                setting = machines, prepared, variant, layout.delay_s
                is_alone = variant.setup == ALONE
                clusters.append(
                    AloneCluster(*setting) if is_alone else SchedulerCluster(*setting, layout.is_spread)
                )
            with ThreadPoolExecutor() as threads:
                list(threads.map(lambda cluster: cluster.deploy(), clusters))
                # A process ends with the thread that has started it.
                for cluster in clusters:
                    if layout.is_spread and cluster.variant.label != _ON_TWO_NODES:
                        cluster.spread()
                list(threads.map(lambda cluster: cluster.fill(), clusters))
            for name in (name for name, row in rows.items() if row.layout == layout):
                results[name] = measure(rows[name], clusters, options.effort)
                lines = report.lines(name, results[name], with_processes=options.processes)
                print(*lines, sep="\n", flush=True)
    return results


def _variants_in(layout: Layout, variants: list[Variant]) -> Iterator[Variant]:
    for variant in variants:
        yield dataclasses.replace(variant, transport=layout.transport or variant.transport)
        # Where aft may choose the placement, the baseline gets the better one of two.
        if layout.is_spread and variant.setup == ALONE:
            yield dataclasses.replace(variant, label=_ON_TWO_NODES)


def _variants(program: str, options: argparse.Namespace) -> Iterator[Variant]:
    adapter = options.adapter or str(ROOT / "python")
    transport = options.transport or TRANSPORTS[0]
    for setup in dict.fromkeys(options.only or SETUPS):
        plain = Variant(setup, program, adapter, transport=transport)
        yield plain
        if setup == ALONE:
            continue
        if options.deployed:
            yield dataclasses.replace(plain, label="deployed", is_deployed=True)
        if options.in_memory:
            yield dataclasses.replace(plain, label="in memory", stores_calls=False)
        for client in dict.fromkeys(options.client):
            yield dataclasses.replace(plain, label=f"client {client}", client=client)
        for label, paths in dict(options.compare).items():
            parts = {"adapter" if os.path.isdir(path) else "program": path for path in paths}
            yield dataclasses.replace(plain, label=label, **parts)


def _faults(prepared: Prepared, variants: list[Variant], options: argparse.Namespace) -> Iterator[str]:
    for name in options.rows:
        if name not in ROWS:
            yield f"there is no row {name}: choose from {', '.join(ROWS)}"
    with tempfile.TemporaryDirectory() as place:
        yield from prepared.faults(place)
    for setup in dict.fromkeys(variant.setup for variant in variants):
        yield from stores.faults(setup)
    for adapter in sorted({variant.adapter for variant in variants}):
        if not Path(adapter, "aft_cloudburst").is_dir():
            yield f"{adapter} has no folder aft_cloudburst"
    for program in sorted({variant.program for variant in variants}):
        # The script checks first, and then builds its own program.
        is_unbuilt = options.check and "AFT_BIN" not in os.environ and program == variants[0].program
        if not is_unbuilt and not shutil.which(program):
            yield f"{program} is not a program"
    yield from faults_of_machine()


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        _COMMAND,
        description="Measures Cloudburst alone, and with aft on Anna, Redis and PostgreSQL, in turns.\n"
        "A whole run takes 12 minutes, and writes docs/performance.md and README.md. It needs root.",
        epilog="rows:\n" + "\n".join(f"  {name:15}{row.title}" for name, row in ROWS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("rows", nargs="*", metavar="ROW", help="only print these rows")
    add_settings(parser, SETTINGS)
    add(
        "--adapter",
        metavar="DIR",
        type=os.path.abspath,
        help="the folder that holds aft_cloudburst (default: python of this checkout)",
    )
    add(
        "--compare",
        metavar="NAME=PATH[,PATH]",
        type=_comparison,
        action="append",
        default=[],
        help="also measure another aft binary, another adapter's folder, or both; may be repeated",
    )
    add("--deployed", action="store_true", help="also measure the DAG as a deployment from a module")
    add("--in-memory", action="store_true", help="also measure a scheduler with --calls-in-memory")
    add(
        "--client",
        action="append",
        default=[],
        choices=CLIENT_KINDS[1:],
        help="also measure Cloudburst's connection with the adapter, or our client; may be repeated",
    )
    add("--only", action="append", choices=SETUPS, help="run only this setup; may be repeated")
    add(
        "--transport",
        choices=TRANSPORTS,
        help=f"how the executors of `aft scheduler` reach their sidecars (default: {TRANSPORTS[0]})",
    )
    add("--effort", metavar="FACTOR", type=_factor, default=1, help="scales the number of turns")
    add("--processes", action="store_true", help="print the processor time of each process for a call")
    add("--check", action="store_true", help="only check that nothing is missing")
    add("--root", type=Path, default=ROOT, metavar="DIR", help="the checkout to write to")
    return parser


def _comparison(text: str) -> tuple[str, list[str]]:
    label, _, paths = text.partition("=")
    if not label or not paths:
        raise argparse.ArgumentTypeError("expected a name and a path, as in before=../old/python")
    return label, [os.path.abspath(path) for path in paths.split(",")]


def _factor(text: str) -> float:
    with contextlib.suppress(ValueError):
        if 0 < float(text) <= 1000:
            return float(text)
    raise argparse.ArgumentTypeError("expected a number above 0, up to 1000")
