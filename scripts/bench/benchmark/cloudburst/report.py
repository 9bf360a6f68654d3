"""Prints the results, and writes them into docs/performance.md and README.md."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TypeAlias

from benchmark.cloudburst.cluster import ALONE, ANNA, SETUPS, Variant
from benchmark.cloudburst.rows import ROWS, Result, Row
from benchmark.cloudburst.stores import POSTGRES, REDIS
from benchmark.figure import RATE, Figure
from benchmark.marks import PAGE, replace, table_of

MARK = "cloudburst figures"
_WITH_AFT = [setup for setup in SETUPS if setup != ALONE]
#: The rows and the columns of the README.
_HEADLINES = {
    "direct-spread": "time of a call",
    "rate-spread": "calls a second of eight clients",
    "counter": "increments a second of one counter, of which Cloudburst alone loses some",
}
_DEFAULTS = REDIS, POSTGRES, ANNA

Results: TypeAlias = dict[Variant, Result]
"""Those of one row."""


def lines(name: str, results: Results, *, with_processes: bool) -> Iterator[str]:
    """Describe one row for the terminal. A variant with a label also gets its change in percent."""
    row = ROWS[name]
    plain = _plain_figures(row, results)
    yield f"{name}:"
    for variant, result in results.items():
        figure = result.figure(row)
        line = f"  {variant!s:36}{_amount(row, figure):>9}"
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
    titles = {name: row.title for name, row in ROWS.items()}
    replace(root / PAGE, MARK, f"\n{machine}\n\n{_table(titles, _WITH_AFT, figures)}\n")
    replace(root / "README.md", MARK, f"\n{_table(_HEADLINES, _DEFAULTS, figures)}\n")


def _plain_figures(row: Row, results: Results) -> dict[str, float]:
    """Give the figure of each setup. That of Cloudburst alone is the best one of its placements."""
    figures = {variant: result.figure(row) for variant, result in results.items()}
    plain = {variant.setup: figure for variant, figure in figures.items() if not variant.label}
    if alone := [figure for variant, figure in figures.items() if variant.setup == ALONE]:
        plain[ALONE] = max(alone) if row.clients > 1 else min(alone)
    return plain


def _table(titles: dict[str, str], setups: Sequence[str], figures: dict[str, dict[str, float]]) -> str:
    cells = [["measure", *(SETUPS[setup] for setup in (ALONE, *setups))]]
    for name, title in titles.items():
        row, own = ROWS[name], figures[name]
        compared = (f"{_amount(row, own[setup])} ({own[setup] / own[ALONE]:.2f})" for setup in setups)
        cells.append([title, _amount(row, own[ALONE]), *compared])
    return table_of(cells)


def _amount(row: Row, figure: float) -> str:
    return Figure(row.title, RATE if row.clients > 1 else "us", figure).amount(figure)


def _processes(result: Result) -> str:
    times = {name: 1e6 * total / len(result.durations_s) for name, total in result.processor_s.items()}
    parts = [f"{name} {time:.0f}" for name, time in times.items() if time >= 10]
    return ", ".join([f"all {sum(times.values()):.0f}", *parts])
