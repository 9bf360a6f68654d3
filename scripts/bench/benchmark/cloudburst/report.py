"""Prints the results, and writes them into docs/performance.md and README.md."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import TypeAlias

from benchmark.cloudburst.cluster import ALONE, SETUPS, Variant
from benchmark.cloudburst.rows import ROWS, Result, Row
from benchmark.figure import RATE, Figure
from benchmark.marks import PAGE, replace

MARK = "cloudburst figures"
_AMOUNTS = (
    "{alone} on Cloudburst alone. With `aft`, that is {anna} on Anna, {redis} on Redis and "
    "{postgres} on PostgreSQL, and {coordination-free} on Anna without coordination."
)
_WITH_AFT = [setup for setup in SETUPS if setup != ALONE]
_HEADLINES = {
    "direct": f"A call of two functions with four gets and two puts takes {_AMOUNTS}",
    "rate": f"Eight clients make such calls at {_AMOUNTS}",
    "rate-far": f"With the store 1 ms away, they make them at {_AMOUNTS}",
    "counter": "Eight clients increment one counter exactly at {anna} on Anna, {redis} on Redis "
    "and {postgres} on PostgreSQL. Cloudburst alone makes such calls at {alone}, but loses increments.",
}

Results: TypeAlias = dict[Variant, Result]
"""Those of one row."""


def lines(name: str, results: Results, *, with_processes: bool) -> Iterator[str]:
    """Describe one row for the terminal. A variant with a label also gets its change in percent."""
    row = ROWS[name]
    plain = _plain_figures(row, results)
    yield f"{name}:"
    for variant, result in results.items():
        figure = result.figure(row)
        line = f"  {variant!s:30}{_amount(row, figure):>9}"
        if ALONE in plain:
            line += f"  ratio {figure / plain[ALONE]:.2f}"
        if variant.label:
            line += f"  {figure / plain[variant.setup] - 1:+.1%} to {variant.setup}"
        yield line
        if with_processes:
            yield f"      processor us a call: {_processes(result)}"


def write(root: Path, results: dict[str, Results], machine: str) -> None:
    """Write the table and the headlines of a run of all rows."""
    figures = {name: _plain_figures(row, results[name]) for name, row in ROWS.items()}
    table = [
        f"| measure | {SETUPS[ALONE]} |" + "".join(f" {SETUPS[setup]} | ratio |" for setup in _WITH_AFT),
        "| --- | ---: |" + " ---: | ---: |" * len(_WITH_AFT),
        *(_table_line(row, figures[name]) for name, row in ROWS.items()),
    ]
    replace(root / PAGE, MARK, "\n".join(["", machine, "", *table, ""]))
    headlines = [
        "- " + text.format_map({setup: _amount(ROWS[name], figures[name][setup]) for setup in SETUPS})
        for name, text in _HEADLINES.items()
    ]
    replace(root / "README.md", MARK, "\n".join(headlines))


def _plain_figures(row: Row, results: Results) -> dict[str, float]:
    return {
        variant.setup: result.figure(row) for variant, result in results.items() if not variant.label
    }


def _table_line(row: Row, figures: dict[str, float]) -> str:
    cells = [row.title, _amount(row, figures[ALONE])]
    for setup in _WITH_AFT:
        cells += [_amount(row, figures[setup]), f"{figures[setup] / figures[ALONE]:.2f}"]
    return f"| {' | '.join(cells)} |"


def _amount(row: Row, figure: float) -> str:
    return Figure(row.title, RATE if row.clients > 1 else "us", figure).amount(figure)


def _processes(result: Result) -> str:
    times = {name: 1e6 * total / len(result.durations_s) for name, total in result.processor_s.items()}
    parts = [f"{name} {time:.0f}" for name, time in times.items() if time >= 10]
    return ", ".join([f"all {sum(times.values()):.0f}", *parts])
