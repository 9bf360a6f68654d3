"""Writes results between the marks in docs/performance.md."""

from __future__ import annotations

import importlib.metadata
import platform
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

from benchmark import picture
from benchmark.distant import KINDS, TITLE
from benchmark.figure import Figure, Results, lines_of
from benchmark.marks import PAGE, machine, replace
from benchmark.rows import DISTANT

PICTURE = "docs/pictures/performance.svg"


def write(root: Path, results: Results, program: str) -> None:
    """Write the tables and the picture."""
    near = results | {"all": {name: row for name, row in results["all"].items() if name not in DISTANT}}
    distant = [figure for name in DISTANT for figure in results["all"].get(name, ())]
    lines = ["", _machine(program), "", *_table(near), "", *_distant_table(distant), ""]
    replace(root / PAGE, "figures", "\n".join(lines))
    picture.draw(near, root / PICTURE)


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


def _machine(program: str) -> str:
    redis = re.findall(r"v=(\S+)", subprocess.check_output(["redis-server", "--version"], text=True))
    libraries = ", ".join(
        f"{title} {importlib.metadata.version(name)}"
        for name, title in (("redis", "redis-py"), ("hiredis", "hiredis"), ("psycopg", "psycopg"))
    )
    return f"{machine(program)}, Redis {redis[0]}, Python {platform.python_version()}, {libraries}."
