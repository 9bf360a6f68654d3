"""The end-to-end tests of Cloudburst that a release had pass with today's adapter and sidecar.

They come from the history of this repository, with their helpers and their client programs.
`release_suites/left-out.ini` lists the tests that do not run, each with its reason.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

import releases
from release_suites.release_plugin import is_listed
from releases import RELEASES, ROOT
from test_released_suites import hide_private_names, run_suite

pytestmark = pytest.mark.own_network

#: The releases from 0.8.0 on, which is the first whose tests run here.
VERSIONS = [version for version in RELEASES if "0.8.0" in releases.up_to(version)]
FOLDER = "tests/e2e/cloudburst"
#: The stand-in imitates Cloudburst, so it has to offer whatever today's adapter uses of Cloudburst.
FROM_TODAY = ("python", "scripts", "tests/cloudburst/standin", "tests/cloudburst/messages.proto")


def modules_of(version):
    paths = releases.git("ls-tree", "--name-only", RELEASES[version], f"{FOLDER}/").decode().split()
    names = [Path(path).stem for path in paths if Path(path).match("test_*.py")]
    return [name for name in names if not is_listed(f"e2e/{version}/{name}::*")]


def suite_of(version, directory):
    """Write the tests of a release into a tree in which they find today's product."""
    lists = ("tests/releases.txt", "tests/long-tests.txt", "pyproject.toml")
    tree = releases.extract(version, directory, "tests/e2e", "tests/cloudburst", *lists)
    shutil.rmtree(tree / "tests/cloudburst/standin")
    for name in FROM_TODAY:
        (tree / name).unlink(missing_ok=True)
        (tree / name).symlink_to(ROOT / name)
    for path in (tree / FOLDER).glob("*.py"):
        hide_private_names(path)
    return tree


@pytest.mark.parametrize(
    ("version", "module"), [(version, module) for version in VERSIONS for module in modules_of(version)]
)
def test_the_cloudburst_tests_of_a_release_pass(version, module, place, monkeypatch):
    # These tests would start the real Cloudburst on all addresses, beside clusters with the same ports.
    monkeypatch.delenv("AFT_TEST_CLOUDBURST", raising=False)
    tree = suite_of(version, place / "release")
    ended = run_suite(tree, f"e2e/{version}", "--timeout=500", f"{FOLDER}/{module}.py")
    assert ended.returncode == 0, ended.stdout + ended.stderr
    print(ended.stdout)  # noqa: T201
