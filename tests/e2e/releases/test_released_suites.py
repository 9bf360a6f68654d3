"""The examples and the Python tests of each release pass with today's client and sidecar.

They come from the history of this repository. `release_suites/left-out.ini` lists the tests that do not
run, each with its reason. A test does not run either if a later release or today's suite has the same
test, unless `AFT_TEST_COPIES` is set.
"""

from __future__ import annotations

import ast
import os
import subprocess
import sys
from pathlib import Path

import pytest

import release_copies
import releases
from daemon import BINARY
from dag_workers import Worker, environment
from ports import free_offset
from releases import RELEASES, ROOT

PLUGIN = Path(__file__).with_name("release_suites")


def is_private(name):
    """The messages of `aft._wire` count as public: they follow `proto/`, which only grows."""
    package, *parts = name.split(".")
    is_ours = package in ("aft", "aft_cloudburst")
    return is_ours and "_wire" not in parts and any(part.startswith("_") for part in parts)


def replacement_of(statement):
    """Give an import as one line that has stand-ins for private names, or `None` if it has none."""
    module = f"{statement.module}." if isinstance(statement, ast.ImportFrom) else ""
    hidden = [alias for alias in statement.names if is_private(module + alias.name)]
    if not hidden:
        return None
    statement.names = [alias for alias in statement.names if alias not in hidden]
    parts = [ast.unparse(statement) if statement.names else "pass"]
    for alias in hidden if module else ():
        stand_in = f"__import__('release_plugin').private('{module}{alias.name}')"
        parts.append(f"{alias.asname or alias.name} = {stand_in}")
    return " " * statement.col_offset + "; ".join(parts)


def hide_private_names(path):
    """Let a module load without the private names, so that its other tests run."""
    source = path.read_text()
    lines = source.split("\n")
    for statement in ast.walk(ast.parse(source)):
        if isinstance(statement, (ast.Import, ast.ImportFrom)) and (line := replacement_of(statement)):
            rest = [""] * (statement.end_lineno - statement.lineno)
            lines[statement.lineno - 1 : statement.end_lineno] = [line, *rest]
    path.write_text("\n".join(lines))


def allow_for_a_busy_machine(path):
    """Lengthen a deadline that was made for the mock: no test that runs here waits for its end."""
    path.write_text(path.read_text().replace("deadline=0.2)", "deadline=10)"))


def suite_of(version, directory):
    """Write the tests and the examples of a release, so that they run with today's client."""
    files = ("python/tests", "python/examples", "python/pyproject.toml")
    tree = releases.extract(version, directory / version, *files) / "python"
    for path in (tree / "tests").glob("*.py"):
        hide_private_names(path)
    allow_for_a_busy_machine(tree / "tests/test_cloudburst.py")
    with (tree / "tests/responder.py").open("a") as responder:
        responder.write("\nfrom release_plugin import Responder\n")
    return tree


def copies_in(tree, version, directory):
    """The tests of a release that a later release or today's suite has, too."""
    if os.environ.get("AFT_TEST_COPIES"):
        return []
    later = [suite_of(other, directory) for other in RELEASES if other not in releases.up_to(version)]
    known = {
        one for other in (*later, ROOT / "python") for one in release_copies.digests(other).values()
    }
    return [name for name, digest in release_copies.digests(tree).items() if digest in known]


def run_suite(tree, release, *arguments):
    """Run pytest on tests of a release, which has this name in `left-out.ini`."""
    variables = {name: text for name, text in os.environ.items() if not name.startswith("PYTEST_")}
    path = os.pathsep.join(filter(None, [str(PLUGIN), os.environ.get("PYTHONPATH")]))
    variables |= {"AFT_BIN": BINARY, "PYTHONPATH": path}
    options = ["-p", "release_plugin", f"--release={release}", "-rfEs"]
    # A newer pytest may warn of an older test. The plug-in of schemathesis takes seconds to load.
    options += ["-W", "ignore::pytest.PytestDeprecationWarning", "-p", "no:schemathesis"]
    options += ["--tb=short", "-o", "addopts=-q"]
    return subprocess.run(
        [sys.executable, "-m", "pytest", *options, *arguments],
        cwd=tree,
        env=variables,
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.parametrize("version", RELEASES)
def test_the_tests_of_a_release_pass(version, place):
    tree = suite_of(version, place)
    (place / "copies").write_text("\n".join(copies_in(tree, version, place)))
    ended = run_suite(tree, version, f"--copies={place}/copies", "--timeout=120", "tests", "examples")
    assert ended.returncode == 0, ended.stdout + ended.stderr


def example(tree, name, *arguments, **variables):
    """Run an example of a release, and give what it has printed."""
    command = [sys.executable, tree / "python/examples" / name, *arguments]
    ended = subprocess.run(
        command, env=os.environ | variables, capture_output=True, text=True, check=False
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


@pytest.mark.parametrize("version", RELEASES)
def test_the_examples_of_a_release_run_on_a_cluster(version, place):
    """The tests of a release run its other examples, except those of DAGs."""
    tree = releases.extract(version, place / "release", "python/examples")
    cluster = {"AFT_CLUSTER_DIR": str(place / "c"), "AFT_CLUSTER_OFFSET": free_offset()}
    try:
        subprocess.run([BINARY, "cluster", "up"], env=os.environ | cluster, check=True)
        assert "node 3 reads all three" in example(tree, "chain.py", **cluster)
        assert "at try 2" in example(tree, "fan_in.py", **cluster)
        assert "with it none" in example(tree, "session.py", **cluster)
    finally:
        subprocess.run([BINARY, "cluster", "down"], env=os.environ | cluster, check=False)


@pytest.mark.parametrize("version", RELEASES)
def test_the_bank_of_a_release_finds_no_fault(version, place, daemon):
    tree = releases.extract(version, place / "release", "python/examples")
    example(tree, "bank.py", "--transfers", "20", AFT_IPC_DIR=str(daemon.ipc))


@pytest.mark.parametrize("version", list(RELEASES)[1:])
def test_the_dags_of_a_release_run(version, place, daemon, monkeypatch):
    """The examples for Celery, Dask and Ray run the same DAG, and start their platforms slowly."""
    tree = releases.extract(version, place / "release", "python/examples")
    monkeypatch.setattr("dag_workers.EXAMPLES", tree / "python/examples/dags")
    with Worker("shop", daemon.ipc) as worker:
        for name, *arguments in (["on_processes.py"], ["on_lambda.py"], ["on_workers.py", worker.url]):
            shown = example(tree, f"dags/{name}", *arguments, **environment(daemon.ipc))
            assert "bill: 150, replayed: False\nbill: 150, replayed: True\n" in shown
