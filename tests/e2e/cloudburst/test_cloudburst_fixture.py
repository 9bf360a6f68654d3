"""The fixtures for an application's tests, in runs of pytest such as a user starts."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from daemon import BINARY, until

WAIT_S = 120
IN_PARALLEL = """
import os, pathlib, time
import aft_cloudburst, pytest

def visit(cloudburst):
    cloudburst.put("visits", cloudburst.get("visits") + 1)

@pytest.mark.parametrize("name", ["first", "second"])
def test_visits(cloudburst_client, cloudburst_cluster, name):
    cloudburst_client.put_object("visits", 0)
    assert cloudburst_client.deploy("visit", {"visit": visit}, gpu_functions=["visit"]) == 1
    pathlib.Path(f"{name}.up").touch()
    while len(list(pathlib.Path().glob("*.up"))) < 2:
        time.sleep(0.02)
    with aft_cloudburst.Client(os.environ["CLOUDBURST_SCHEDULER"]) as own:
        for future in [own.call_dag("visit", {}) for _ in range(10)]:
            future.get()
    assert os.environ["CLOUDBURST_HTTP"] == cloudburst_cluster.http
    assert cloudburst_client.get_object("visits") == 10
"""
HOLDING = """
import os, pathlib, subprocess, time

def leave_a_daemon(cloudburst):
    subprocess.run("sleep 1000 &", shell=True, start_new_session=True, check=True)

def test_holds(cloudburst_client):
    cloudburst_client.deploy("leave", {"leave": leave_a_daemon})
    cloudburst_client.call_dag("leave", {}).get()
    if os.fork() == 0:
        # This fork has all descriptors of pytest, and outlives it.
        os.setsid()
        while not os.path.exists("end"):
            time.sleep(0.02)
        os._exit(0)
    pathlib.Path("holds").touch()
    time.sleep(1000)
"""
FAILING = """
import helpers

def test_fails(cloudburst_client):
    cloudburst_client.register(helpers.shout, "shout")
    cloudburst_client.register_dag("shout", ["shout"], [])
    cloudburst_client.call_dag("shout", {}).get()
"""
UNRELATED = """
import sys

def test_unrelated(pytestconfig):
    assert pytestconfig.pluginmanager.has_plugin("aft_cloudburst")
    assert not {"aft", "aft_cloudburst", "zmq", "google.protobuf"} & set(sys.modules)
"""


class Project:
    """A user's tests, with a temporary directory of their own."""

    def __init__(self, place):
        self.home, self.temporary = place / "home", place / "tmp"
        self.home.mkdir()
        self.temporary.mkdir()
        kept = {name: text for name, text in os.environ.items() if not name.startswith("PYTEST_")}
        self.environment = kept | {
            "AFT_BIN": str(BINARY),
            "TMPDIR": str(self.temporary),
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            # The settings of another cluster in the user's shell must have no effect.
            "AFT_CONFIG": "/nonexistent",
            "CLOUDBURST_SCHEDULER": "nonexistent",
        }

    def start(self, tests, *options):
        (self.home / "test_user.py").write_text(tests)
        # pytest looks for the name of an entry point before that of a module.
        command = [sys.executable, "-m", "pytest", "-q", "-Werror", "-paft_cloudburst", *options]
        output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        return subprocess.Popen(
            command, cwd=self.home, env=self.environment, start_new_session=True, **output
        )

    def output_of(self, tests, *options):
        with self.start(tests, *options) as process:
            try:
                return process.communicate(timeout=WAIT_S)[0]
            finally:
                process.kill()

    def traces(self):
        """The files of clusters, and the processes that work among them."""
        found = [path for path in self.temporary.iterdir() if not path.name.startswith("pytest-of-")]
        for link in Path("/proc").glob("[0-9]*/cwd"):
            with contextlib.suppress(OSError):
                found += [link] if link.readlink().is_relative_to(self.temporary) else []
        return found


@pytest.fixture
def project(place):
    return Project(place)


def test_parallel_tests_have_a_cluster_each_and_leave_nothing(project):
    output = project.output_of(IN_PARALLEL, "-pxdist", "-n2")
    assert "2 passed" in output, output
    assert project.traces() == []


def test_a_killed_pytest_leaves_nothing(project):
    with project.start(HOLDING, "-Wignore::DeprecationWarning") as process:
        try:
            until(lambda: (project.home / "holds").exists() or process.poll() is not None, WAIT_S)
            assert process.returncode is None, process.stdout.read()
            assert len(project.traces()) > 5
            os.killpg(process.pid, signal.SIGKILL)
            until(lambda: not project.traces(), WAIT_S)
        finally:
            process.kill()
            (project.home / "end").touch()


def test_a_failed_test_shows_what_its_function_has_printed(project):
    shout = "def shout(cloudburst):\n    print('from a function'.upper())\n    raise KeyError(7)\n"
    (project.home / "helpers.py").write_text(shout)
    output = project.output_of(FAILING)
    assert "1 failed" in output, output
    assert "FROM A FUNCTION" in output.partition("Captured stderr")[2]


@pytest.mark.parametrize(
    ("script", "says"),
    [
        (None, "cannot run {binary}: No such file or directory"),
        (
            'if [ "$1" = scheduler ]; then set -- "$@" --no-such-option; fi',
            "the scheduler has exited with the status 2: error: unexpected argument '--no-such-option'",
        ),
        (
            "echo '{' >executor-1.json",
            "an executor has exited with the status 1: python -m aft_cloudburst: cannot use executor-1",
        ),
    ],
)
def test_a_cluster_that_cannot_start_says_why_in_one_line(project, script, says):
    binary = project.home / "aft"
    project.environment["AFT_BIN"] = str(binary)
    if script:
        binary.write_text(f'#!/bin/sh\n{script}\nexec "{BINARY}" "$@"\n')
        binary.chmod(0o755)
    output = project.output_of("def test_it(cloudburst_client): pass", "--show-capture=no")
    report = output.partition("ERROR at setup of test_it")[2].partition("\n=")[0]
    (line,) = report.splitlines()[1:]
    assert line.startswith(f"cannot start the test's cluster: {says.format(binary=binary)}")
    assert project.traces() == []


def test_a_project_without_our_fixtures_imports_nothing_of_the_product(project):
    output = project.output_of(UNRELATED, "-paft")
    assert "1 passed" in output, output
