"""Writes results between the marks in docs/performance.md and in README.md."""

from __future__ import annotations

import importlib.metadata
import os
import platform
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

from benchmark import picture
from benchmark.distant import KINDS, TITLE
from benchmark.figure import Figure, Results, lines_of
from benchmark.rows import DISTANT

PAGE = "docs/performance.md"
PICTURE = "docs/pictures/performance.svg"

HEADLINES = (
    (
        "distant-redis",
        0,
        "A transfer that takes effect once, on Redis: {}. Without `aft`, in Redis's transaction: {}.",
    ),
    ("distant-postgres", 0, "The same on PostgreSQL: {}, and {} in pipelined SQL."),
    ("distant-postgres", 4, "One get on PostgreSQL: {}, and {} in SQL."),
)
"""Each has a row, the place of a figure in that row, and a text."""


def write(root: Path, results: Results, program: str) -> None:
    """Write the tables, the picture and the headlines."""
    near = results | {"all": {name: row for name, row in results["all"].items() if name not in DISTANT}}
    distant = [figure for name in DISTANT for figure in results["all"].get(name, ())]
    lines = ["", _machine(program), "", *_table(near), "", *_distant_table(distant), ""]
    _replace(root / PAGE, "\n".join(lines))
    _replace(root / "README.md", "\n".join(_headlines(results)))
    picture.draw(near, root / PICTURE)


def _replace(page: Path, text: str) -> None:
    before, opening, rest = page.read_text().partition("<!-- figures -->\n")
    _, closing, after = rest.partition("<!-- /figures -->")
    if not closing:
        raise RuntimeError(f"{page} lacks the marks <!-- figures --> and <!-- /figures -->")
    page.write_text(f"{before}{opening}{text}\n{closing}{after}")


def _table(results: Results) -> Iterator[str]:
    yield "| measure | aft | baseline | its result | cost of aft ÷ cost of baseline | on one core |"
    yield "| --- | ---: | --- | ---: | ---: | ---: |"
    for figure, on_one in lines_of(results):
        ratio = _score(figure) if figure.peer else ""
        peer = figure.peer_title, figure.amount(figure.peer)
        cells = (figure.title, figure.amount(figure.own), *peer, ratio, _score(on_one) if on_one else "")
        yield f"| {' | '.join(cells)} |"


def _distant_table(figures: list[Figure]) -> Iterator[str]:
    """Both kinds of sidecars share a line."""
    lines: dict[tuple[str, ...], dict[str, str]] = {}
    for figure in figures:
        [(what, store, kind)] = TITLE.findall(figure.title)
        line = store, what, figure.peer_title, figure.amount(figure.peer)
        lines.setdefault(line, dict.fromkeys(KINDS, ""))[kind] = _score(figure)
    yield "## With a distant store\n"
    yield f"| store | measure | baseline | its result | {' | '.join(KINDS)} |"
    yield "| --- | --- | --- | ---: | ---: | ---: |"
    for cells, scores in lines.items():
        yield f"| {' | '.join([*cells, *scores.values()])} |"


def _score(figure: Figure) -> str:
    return f"{figure.cost:.2f}" if figure.peer else figure.amount(figure.own)


def _headlines(results: Results) -> Iterator[str]:
    for name, place, text in HEADLINES:
        for figure in results["all"].get(name, [])[place : place + 1]:
            yield "- " + text.format(figure.amount(figure.own), figure.amount(figure.peer))


def _machine(program: str) -> str:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    processor = model[1] if model else platform.machine()
    redis = re.findall(r"v=(\S+)", subprocess.check_output(["redis-server", "--version"], text=True))
    version = subprocess.check_output([program, "--version"], text=True).split()[1]
    libraries = ", ".join(
        f"{title} {importlib.metadata.version(name)}"
        for name, title in (("redis", "redis-py"), ("hiredis", "hiredis"), ("psycopg", "psycopg"))
    )
    return (
        f"Machine: {len(os.sched_getaffinity(0))} cores of {processor}. aft {version}, "
        f"Redis {redis[0]}, Python {platform.python_version()}, {libraries}."
    )
