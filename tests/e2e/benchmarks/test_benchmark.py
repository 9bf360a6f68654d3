"""`scripts/benchmark` measures each row, and changes only the marked parts of the manual."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from daemon import BINARY

ROOT = Path(__file__).parents[3]
PAGE = "docs/performance.md"
MARKED = re.compile(r"(?s)<!-- figures -->\n(.*)<!-- /figures -->")


def run(*command: object, **variables: str) -> subprocess.CompletedProcess[str]:
    paths = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(ROOT / "scripts/bench")]))
    environment = {**os.environ, "AFT_BIN": str(BINARY), "PYTHONPATH": paths, **variables}
    arguments = [sys.executable, *map(str, command)]
    return subprocess.run(arguments, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.timeout(600)
def test_a_short_run_writes_each_row_between_the_marks(tmp_path: Path) -> None:
    (tmp_path / "docs/pictures").mkdir(parents=True)
    shutil.copy(ROOT / PAGE, tmp_path / PAGE)
    listed = run("-m", "benchmark", "--help").stdout.partition("\nrows:\n")[2]
    # The TypeScript client has a build of its own. `scripts/test-long` counts with a release build.
    rows = re.findall(r"^  (?!typescript|costs-)(\S+)", listed, re.MULTILINE)
    for chosen in (["--cores=all", *rows], ["--cores=one", "paper"]):
        done = run("-m", "benchmark", "--short", "--write", f"--root={tmp_path}", *chosen)
        assert done.returncode == 0, done.stdout + done.stderr

    results = json.loads((tmp_path / "benchmark.json").read_text())
    assert (list(results["all"]), list(results["one"])) == (rows, ["paper"])
    [table] = MARKED.findall((tmp_path / PAGE).read_text())
    picture = (tmp_path / "docs/pictures/performance.svg").read_text()
    for figure in (figure for row in results["all"].values() for figure in row):
        title = re.sub(r"(.+), (\w+) 0\.5 ms away, .+", r"\2 | \1", figure["title"])
        lines = "".join(line for line in table.splitlines() if line.startswith(f"| {title} |"))
        assert lines, title
        if figure["unit"] in ("us", "/s"):
            ratio = figure["own"] / figure["peer"]
            assert f"| {1 / ratio if figure['unit'] == '/s' else ratio:.2f} |" in lines
            assert (figure["title"] in picture) == (title == figure["title"])
    (on_one,) = results["one"]["paper"]
    assert f"| {on_one['own'] / on_one['peer']:.2f} |\n" in table
    assert results["all"]["anomalies"][0]["own"] == 0
    assert MARKED.sub("", (tmp_path / PAGE).read_text()) == MARKED.sub("", (ROOT / PAGE).read_text())


def test_an_unknown_row_is_refused() -> None:
    done = run("-m", "benchmark", "papr")
    assert (done.returncode, done.stdout) == (2, "")
    assert "there is no row papr" in done.stderr


def test_a_row_that_fails_is_named_and_stops_no_other() -> None:
    done = run("-m", "benchmark", "--short", "--cores=all", "get", "large", AFT_BIN="false")
    assert done.returncode == 1
    assert "Failed: get on all cores, large on all cores" in done.stdout
