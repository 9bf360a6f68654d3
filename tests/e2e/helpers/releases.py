"""The releases of `tests/releases.txt`, and their files in the history of this repository."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[3]
PROGRAMS = ROOT / "tests/e2e/releases/release_programs"
_TABLE = (ROOT / "tests/releases.txt").read_text().splitlines()
#: The commit of each version, oldest first.
RELEASES = dict(line.split() for line in _TABLE if not line.startswith("#"))
LAST = list(RELEASES)[-1]


def up_to(version):
    """The versions from the first release to this one."""
    versions = list(RELEASES)
    return versions[: versions.index(version) + 1]


def git(*arguments):
    ended = subprocess.run(["git", "-C", ROOT, *arguments], capture_output=True, check=False)
    hint = "This test needs the whole history. In a shallow clone, run git fetch --unshallow."
    assert ended.returncode == 0, f"{ended.stderr.decode()}{hint}"
    return ended.stdout


def extract(version, directory, *paths):
    """Write files of a release into a directory: all files, or those below `paths`."""
    directory.mkdir(parents=True, exist_ok=True)
    archive = git("archive", RELEASES[version], *paths)
    subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
    return directory


def start_program(tree, name, *arguments):
    """Start a program of `release_programs` with the Python client in a directory of `extract`."""
    environment = {key: value for key, value in os.environ.items() if not key.startswith("AFT_")}
    environment["PYTHONPATH"] = str(tree / "python")
    command = [sys.executable, PROGRAMS / name, *arguments]
    pipe = subprocess.PIPE
    return subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=environment)
