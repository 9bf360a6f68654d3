"""Measures rows with progress, and writes them into the manual."""

from __future__ import annotations

import argparse
import dataclasses
import json
import time
import traceback
from pathlib import Path

from benchmark.figure import Figure, Results
from benchmark.marks import PAGE
from benchmark.rig import ROOT, TARGET
from benchmark.rows import ONCE, ROWS, measure
from benchmark.timing import FULL, SHORT

CORES = {"all": "all cores", "one": "one core"}


def _options(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "scripts/benchmark",
        description="Measures aft beside its peers. All rows take 30 minutes, and write the manual.",
        epilog="rows:\n" + "\n".join(f"  {name:18}{row.__doc__}" for name, row in ROWS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("rows", nargs="*", metavar="ROW", help="rows to measure (default: all)")
    parser.add_argument("--cores", choices=CORES, help="measure on these cores only (default: both)")
    parser.add_argument(
        "--short", action="store_true", help="only try the rows: the figures mean little"
    )
    parser.add_argument(
        "--write", action="store_true", help="write the manual, with the last run's other rows"
    )
    parser.add_argument(
        "--root", type=Path, default=ROOT, metavar="DIR", help="the checkout to write to"
    )
    parser.add_argument("--check", action="store_true", help="fail if a figure misses its aim")
    options = parser.parse_args(arguments)
    if unknown := [name for name in options.rows if name not in ROWS]:
        parser.error(f"there is no row {', '.join(unknown)}: choose from {', '.join(ROWS)}")
    return options


def _measure_all(program: str, options: argparse.Namespace) -> tuple[Results, list[str]]:
    """Returns the results, and the rows that have failed."""
    runs = [
        (cores, name)
        for cores in ([options.cores] if options.cores else CORES)
        for name in options.rows or ROWS
        if cores == (options.cores or "all") or name not in ONCE
    ]
    results: Results = {cores: {} for cores in CORES}
    failed, began = [], time.monotonic()
    for number, (cores, name) in enumerate(runs, 1):
        run = f"{name} on {CORES[cores]}"
        print(f"[{number}/{len(runs)}, {time.monotonic() - began:.0f} s] {run}", flush=True)
        try:
            results[cores][name] = measure(
                name, program, SHORT if options.short else FULL, cores == "one"
            )
        except Exception:
            # The other rows are still worth their time.
            traceback.print_exc()
            failed.append(run)
        for figure in results[cores].get(name, ()):
            print(f"    {figure}", flush=True)
    return results, failed


def _with_last_run(results: Results, kept: Path) -> Results:
    """Add the rows of the last written run that this run lacks."""
    stored = json.loads(kept.read_text()) if kept.exists() else {}
    merged: Results = {}
    for cores, rows in results.items():
        last = {name: [Figure(**one) for one in row] for name, row in stored.get(cores, {}).items()}
        merged[cores] = {name: rows.get(name) or last[name] for name in ROWS if name in rows | last}
    return merged


def main(program: str, arguments: list[str]) -> int:
    """Returns 1 if a row has failed. A missed aim is a failure only with `--check`."""
    options = _options(arguments)
    results, failed = _measure_all(program, options)
    figures = [figure for rows in results.values() for row in rows.values() for figure in row]
    missed = sum(not figure.meets_aim for figure in figures)
    print(f"{missed} of {len(figures)} figures miss their aims")
    is_whole = not (options.rows or options.cores or options.short)
    if is_whole or options.write:
        # The library for the picture would lengthen each fork.
        from benchmark import pages

        kept = (TARGET if options.root == ROOT else options.root) / "benchmark.json"
        results = results if is_whole else _with_last_run(results, kept)
        kept.parent.mkdir(exist_ok=True)
        kept.write_text(json.dumps(results, default=dataclasses.asdict, indent=1))
        pages.write(options.root, results, program)
        print(f"Written: {PAGE}, {pages.PICTURE}")
    if failed:
        print(f"Failed: {', '.join(failed)}")
    return int(bool(failed or (options.check and missed)))
