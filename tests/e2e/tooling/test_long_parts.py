"""Each test that CI leaves out runs in a part of `scripts/test-long`, and each part runs at night."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys

import pytest
import yaml

import long_tests
from daemon import BINARY
from long_tests import CI, FOLDER, LINES, PARTS, RUST_FILTERS
from releases import RELEASES, ROOT

FILES = sorted(FOLDER.glob("*/test_*.py"))
#: The scripts that `scripts/test-long` starts.
STARTED = [
    "test",
    "test-upgrade",
    "benchmark",
    "testing/campaign",
    "testing/mutants",
    "testing/test-amazon",
]


def names_in(file):
    return re.findall(r"^(?:async )?def (test_\w+)", file.read_text(), re.MULTILINE)


@pytest.fixture
def run_long(place):
    """Runs `scripts/test-long` among scripts that only print how they were started."""
    for name in ("scripts/test-long", "scripts/setup.sh", "Cargo.toml", "python/pyproject.toml"):
        (place / name).parent.mkdir(exist_ok=True)
        shutil.copy(ROOT / name, place / name)
    for name in [*(f"scripts/{name}" for name in STARTED), "bin/cargo"]:
        (place / name).parent.mkdir(exist_ok=True)
        (place / name).write_text(f'#!/bin/sh\necho "started {name} $*"\necho "on_anna: test"\n')
        (place / name).chmod(0o755)
    environment = {**os.environ, "PATH": f"{place}/bin:{os.environ['PATH']}", "CARGO_TARGET_DIR": place}

    def run(*arguments):
        command = [place / "scripts/test-long", *arguments]
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    return run


def started_by(ended):
    assert ended.returncode == 0, ended.stderr
    return re.findall(r"^started (.*?) *$", ended.stdout, re.MULTILINE)


def test_the_nightly_workflow_runs_each_part(run_long):
    workflow = yaml.safe_load((ROOT / ".github/workflows/ci.yml").read_text())
    assert workflow["jobs"]["long"]["strategy"]["matrix"]["part"] == run_long("--list").stdout.split()


def test_each_listed_test_belongs_to_a_part_that_runs(run_long):
    started = started_by(run_long())
    listed = {*PARTS, *(part for part, _ in RUST_FILTERS)}
    assert {f"scripts/test --long {part}" for part in listed} == {
        line for line in started if line.startswith("scripts/test --long")
    }
    assert {f"scripts/{name}" for name in STARTED} <= {line.split()[0] for line in started}


def test_only_a_number_brings_fresh_seeds(run_long):
    fixed = started_by(run_long())
    assert all("--first-seed" in line for line in fixed if "campaign" in line)
    started = started_by(run_long("200"))
    assert (started[: len(fixed)], started[-1]) == (fixed, "scripts/testing/campaign --seeds 200")


def test_a_part_runs_alone(run_long):
    assert started_by(run_long("cloudburst")) == ["scripts/test --long cloudburst"]


@pytest.mark.parametrize("arguments", [["nothing"], ["cloudburst", "nothing"], ["0"], ["chains", "5"]])
def test_an_unknown_part_is_refused_before_anything_runs(run_long, arguments):
    ended = run_long(*arguments)
    assert (ended.returncode, ended.stdout) == (64, "")
    assert "sim-anna" in ended.stderr


def test_each_line_names_a_test():
    """Otherwise a renamed test would return to CI unnoticed, or leave it."""
    for line in LINES:
        files = [file for file in FILES if long_tests.matches(line.file, str(file.relative_to(FOLDER)))]
        names = [name for file in files for name in names_in(file)]
        assert any(long_tests.matches(line.name.partition("[")[0], name) for name in names), line


def test_each_filter_names_a_module_of_rust_tests():
    sources = "".join(file.read_text() for file in (ROOT / "tests").rglob("*.rs"))
    for _, path in RUST_FILTERS:
        assert all(re.search(rf"\bmod {name}\b", sources) for name in path.split("::")[:-1]), path


def test_the_part_of_each_test_collects_its_file():
    for file in FILES:
        for name in names_in(file):
            assert long_tests.may_have_tests(file, long_tests.part_of(file, name)), name


def test_ci_keeps_a_test_of_each_subject():
    kept = [file for file in FILES if long_tests.may_have_tests(file, CI)]
    assert {file.parent for file in kept} == {file.parent for file in FILES}


def test_the_stores_of_the_first_and_the_last_release_open_in_ci():
    file = FOLDER / "releases/test_released_stores.py"
    first, *others, last = (long_tests.part_of(file, f"test_it[{one}/redis]") for one in RELEASES)
    assert (first, set(others), last) == (CI, {"releases"}, CI)


def search(place, program, *arguments):
    command = [sys.executable, ROOT / "scripts/testing/campaign", "--stores=embedded", *arguments]
    environment = {**os.environ, "AFT_BIN": program, "CARGO_TARGET_DIR": place}
    ended = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    return ended.returncode, (place / "campaign/report.md").read_text()


def test_a_search_begins_above_all_fixed_seeds(place):
    status, report = search(place, "/bin/false", "--minutes=-1")
    assert status == 0
    assert int(re.search(r"first seed is (\d+)", report)[1]) > 10**14


def test_a_search_reports_a_find_as_a_line_for_the_regression_seeds(place):
    flawed = place / "flawed"
    flawed.write_text(f'''#!/bin/sh
case "$*" in *chains*) ;; *) set -- "$@" --canary ignores-ids ;; esac
exec "{BINARY}" "$@"
''')
    flawed.chmod(0o755)
    status, report = search(place, flawed, "--first-seed=0", "--seeds=3")
    assert status == 1
    assert re.search(r"^# .+\n[0-2] --store embedded$", report, re.MULTILINE)
