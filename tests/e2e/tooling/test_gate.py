"""What CI relies on: no skipped test or unchecked file passes, and no two nodes get one port."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from ports import NODE_PORTS, free_offset

ROOT = Path(__file__).parents[3]
ALLOWED = """
[Known]
tests = test_some::test_known store::known
says = no server

[Only root can]
tests = tests.test_some::* store::mounts
says = needs root
root = yes

[Not installed by default]
tests = test_some::test_rare
says = no tool
scope = default
"""
SKIPPING = """
import pytest
def test_known(): pytest.skip("no server")
def test_rare(): pytest.skip("no tool")
def test_other(): pytest.skip("no server")
@pytest.mark.xfail
def test_expected(): assert False
"""
OF_CARGO = """
test store::passes ... ok
test store::slow ... ignored, takes long
test src/lib.rs - example (line 3) ... ignored
---- store::known stdout ----
skipped: no server
---- store::returns stdout ----
skipped: no server
"""
OF_FAILED_RUNS = """
successes:
thread 'store::survives_a_panic' panicked at tests/store.rs:3:5:
as the test wants
failures:
---- store::fails stdout ----
thread 'store::fails' panicked at tests/store.rs:7:5:
the store is in use
stack backtrace:
   0: store::fails
test result: FAILED. 1 passed; 1 failed
venv/site-packages/_pytest/fixtures.py:701: in getfixturevalue
E       AssertionError: not ready
E       the port is in use

tests/test_some.py:3: AssertionError
FAILED tests/test_some.py::test_fails - assert 1 == 2
"""


@pytest.fixture
def project(place):
    """A repository that has only the scripts under test."""
    for folder in ("scripts/checks", "scripts/testing", "tests"):
        (place / folder).mkdir(parents=True)
    for name in ("scripts/testing/check-skips", "scripts/checks/check-files"):
        shutil.copy(ROOT / name, place / name)
    (place / "tests/allowed-skips.ini").write_text(ALLOWED)
    (place / "scripts/checks/unchecked.txt").write_text("scripts/*/check-* ruff format mypy\n")
    subprocess.run(["git", "init", "--quiet"], cwd=place, check=True)
    return place


def python(project, *arguments):
    command = [sys.executable, *arguments]
    return subprocess.run(command, cwd=project, capture_output=True, text=True, check=False)


def unlisted(project, *arguments):
    ended = python(project, "scripts/testing/check-skips", *arguments)
    names = [line.split(": ")[1] for line in ended.stdout.splitlines() if line.startswith("not in")]
    assert ended.returncode == bool(names), ended.stderr
    return names


def test_skips_of_pytest_need_an_entry(project):
    (project / "test_some.py").write_text(SKIPPING)
    (project / "test_module.py").write_text("import pytest\npytest.importorskip('missing')")
    assert python(project, "-m", "pytest", "-n1", "--junitxml=report.xml").returncode == 0
    always = ["test_module", "test_some::test_expected", "test_some::test_other"]
    assert unlisted(project, "--scope=default", "report.xml") == always
    assert unlisted(project, "report.xml") == [*always, "test_some::test_rare"]


def test_skips_of_cargo_need_an_entry_with_their_reason(project):
    (project / "log").write_text(OF_CARGO)
    assert unlisted(project, "log") == ["src/lib.rs - example (line 3)", "store::returns", "store::slow"]
    for reason, names in (("no server", []), ("too slow", ["store::known"])):
        (project / "log").write_text(f"---- store::known stdout ----\nskipped: {reason}\n")
        assert unlisted(project, "log") == names


def test_the_tests_that_need_root_are_listed_for_their_runners(project):
    (project / "log").write_text(f"{OF_CARGO}---- store::mounts stdout ----\nskipped: needs root\n")
    of_root = 'def test_mounts(): pytest.skip("needs root")\n'
    (project / "tests/test_some.py").write_text(SKIPPING + of_root)
    assert python(project, "-m", "pytest", "--junitxml=report.xml").returncode == 0
    for runner, test in (("pytest", "tests/test_some.py::test_mounts"), ("cargo", "store::mounts")):
        listed = python(
            project, "scripts/testing/check-skips", f"--for-root={runner}", "report.xml", "log"
        )
        assert listed.stdout.splitlines() == [test]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")
@pytest.mark.parametrize("mode", [0o755, 0o700])
def test_an_ordinary_user_reaches_a_checkout_in_a_closed_folder(place, mode):
    if subprocess.run(["unshare", "--mount", "true"], check=False).returncode != 0:
        pytest.skip("even root cannot mount here")
    checkout = place / "closed/checkout"
    (checkout / "scripts/testing").mkdir(parents=True)
    checkout.chmod(mode)
    shutil.copy(ROOT / "scripts/testing/unprivileged", checkout / "scripts/testing")
    (checkout / "source").write_text("public\n")
    (place / "private").write_text("private\n")
    script = "id -u; cat source ../../private; touch new target/tmp/new ~/new; python3 -c 'print(1)'"
    command = [checkout / "scripts/testing/unprivileged", "sh", "-c", script]
    kept = {name: text for name, text in os.environ.items() if name != "CARGO_TARGET_DIR"}
    ended = subprocess.run(command, cwd=checkout, env=kept, capture_output=True, text=True, check=False)
    assert ended.stdout.split() == ["65534", "public", "1"], ended.stderr
    assert list(place.rglob("new")) == [checkout / "target/tmp/new"]
    assert [path.stat().st_mode & 0o777 for path in (place, checkout)] == [0o700, mode]


def test_new_files_are_found_by_extension_and_first_line(project):
    files = {
        "tool": "#!/usr/bin/env python3",
        "run": "#!/bin/sh",
        "common.sh": "",
        "main.rs": "",
        "tests/test_new.py": "",
        "notes.txt": "python",
    }
    for name, text in files.items():
        (project / name).write_text(text)
    assert python(project, "scripts/checks/check-files", "--list").stdout.splitlines() == [
        "rustfmt main.rs",
        "shellcheck common.sh",
        "shellcheck run",
        "ruff tests/test_new.py",
        "ruff tool",
        "format tests/test_new.py",
        "format tool",
        "mypy tool",
    ]


def test_a_finding_fails_the_check(project):
    for text, status in (("print(unknown)\n", 1), ("print(1)\n", 0)):
        (project / "new.py").write_text(text)
        assert python(project, "scripts/checks/check-files", "--only=ruff").returncode == status


def test_an_exemption_without_a_file_is_refused(project):
    (project / "scripts/checks/unchecked.txt").write_text("gone.py mypy\n")
    ended = python(project, "scripts/checks/check-files", "--list")
    assert (ended.returncode, "gone.py" in ended.stderr) == (1, True)


def test_a_script_ends_with_the_causes_of_its_failed_tests(tmp_path):
    output = tmp_path / "output"
    output.write_text(OF_FAILED_RUNS)
    script = f'. "{ROOT}/scripts/setup.sh"; step Tests sh -c "cat {output}; exit 1"; finish All'
    done = subprocess.run(
        ["bash", "-euo", "pipefail", "-c", script],
        env={**os.environ, "CARGO_TARGET_DIR": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    closing = done.stdout.split("== All\n")[1].splitlines()
    assert done.returncode == 1
    assert [line.strip() for line in closing if line.startswith("    ")] == [
        "thread 'store::fails' panicked at tests/store.rs:7:5:",
        "the store is in use",
        "E       AssertionError: not ready",
        "E       the port is in use",
        "tests/test_some.py:3: AssertionError",
        "FAILED tests/test_some.py::test_fails - assert 1 == 2",
    ]


def test_the_cause_of_a_failure_in_a_nested_script_comes_last(tmp_path):
    inner = tmp_path / "inner"
    setup = f'. "{ROOT}/scripts/setup.sh"'
    inner.write_text(f"{setup}; step Skips sh -c 'echo no reason; exit 1'; step Rust true; finish Tests")
    done = subprocess.run(
        [
            "bash",
            "-euo",
            "pipefail",
            "-c",
            f"{setup}; step Tests bash -euo pipefail {inner}; step Site true; finish CI",
        ],
        env={**os.environ, "CARGO_TARGET_DIR": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.stdout.split()[-8:] == [
        "no",
        "reason",
        "Tests",
        "failed:",
        "Skips",
        "CI",
        "failed:",
        "Tests",
    ]


def test_nodes_that_have_not_started_share_no_port():
    offsets = [int(free_offset()) for _ in range(50)]
    ports = {offset + port for offset in offsets for port in NODE_PORTS}
    assert len(ports) == len(offsets) * len(NODE_PORTS)


def test_no_outgoing_connection_gets_the_port_of_a_node_however_many_tests_have_run():
    assert max(int(free_offset()) for _ in range(2000)) + max(NODE_PORTS) < 32_768


def test_each_of_the_first_tests_exists():
    """CI runs `scripts/test --all`, which does not read this list."""
    listed = re.findall(r"^(\S+)::(\w+)", (ROOT / "tests/first-tests.txt").read_text(), re.MULTILINE)
    assert listed
    assert [name for file, name in listed if f"def {name}(" not in (ROOT / file).read_text()] == []
