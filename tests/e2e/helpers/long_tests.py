"""The tests of `tests/long-tests.txt`, and the part of `scripts/test-long` that runs each of them."""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple

from releases import RELEASES, ROOT

FOLDER = ROOT / "tests/e2e"
#: The part that has each test which the list does not name.
CI = "ci"
#: Stands for all parts but that one.
LONG = "long"
_EARLIER = "|".join(map(re.escape, list(RELEASES)[:-1]))


class Line(NamedTuple):
    part: str
    file: str
    name: str


def _read():
    lines, filters, part = [], [], CI
    for line in (ROOT / "tests/long-tests.txt").read_text().splitlines():
        if line.startswith("["):
            part = line.strip("[]")
        elif line.startswith("rust "):
            filters.append((part, line.removeprefix("rust ")))
        elif line and not line.startswith("#"):
            lines.append(Line(CI if line.startswith("!") else part, *line.lstrip("!").split("::")))
    return lines, filters


LINES, RUST_FILTERS = _read()
PARTS = sorted({line.part for line in LINES} - {CI})


def matches(pattern: str, name: str) -> bool:
    expression = re.escape(pattern).replace(r"\*", ".*").replace("EARLIER", f"({_EARLIER})")
    return re.fullmatch(expression, name) is not None


def lines_of(path: Path) -> list[Line]:
    return [line for line in LINES if matches(line.file, f"{path.parent.name}/{path.name}")]


def part_of(path: Path, name: str) -> str:
    """Each test has exactly one part, so that none is left out and none runs twice."""
    parts = {line.part for line in lines_of(path) if matches(line.name, name)}
    if CI in parts or not parts:
        return CI
    assert len(parts) == 1, f"{path.name}::{name} is in the parts {sorted(parts)}"
    return parts.pop()


def selects(wanted: str, part: str) -> bool:
    return part == wanted or (wanted == LONG and part != CI)


def may_have_tests(path: Path, wanted: str) -> bool:
    """Other files are not imported, because only their own part installs their libraries."""
    lines = lines_of(path)
    if wanted == CI and not any(line.name == "*" for line in lines):
        return True
    return any(selects(wanted, line.part) for line in lines)
