"""Builds releases in one process and loads them in another one, as a client and an executor do."""

import os
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

import aft_cloudburst
from aft_cloudburst._client import messages

OLD_PYTHON = os.environ.get("AFT_TEST_PYTHON36")
needs_old_python = pytest.mark.skipif(not OLD_PYTHON, reason="AFT_TEST_PYTHON36 names no Python 3.6")
#: Runs a test with the newest libraries, and with those of Cloudburst's images.
on_each_python = pytest.mark.parametrize(
    "python",
    [pytest.param(sys.executable, id="new"), pytest.param(OLD_PYTHON, id="3.6", marks=needs_old_python)],
)

_CLIENT = """\
import os, pathlib, sys, cloudpickle, aft_cloudburst
from aft_cloudburst._client.release import make_release
from aft_cloudburst._code import client
from aft_cloudburst._code.messages import Code
def file(name): return pathlib.Path(os.environ["FILES"], name)
def release(functions, include=(), **options):
    made = make_release("app", {"app": aft_cloudburst.Dag(functions, **options)}, include)
    file("release").write_bytes(made.SerializeToString())
def register(function, name):
    file(name).write_bytes(client.with_python(Code(body=cloudpickle.dumps(function)).SerializeToString()))
def put(name, value): file(name).write_bytes(cloudpickle.dumps(value))
def get(name): return client.load(file(name).read_bytes())
"""
_EXECUTOR = """\
import os, pathlib, tempfile
from aft_cloudburst._client.messages import Release
from aft_cloudburst._code import loading, pickles, source
def file(name): return pathlib.Path(os.environ["FILES"], name)
class Function:
    def __init__(self, code): self.target, self.classes = loading.load(code)
    def __call__(self, *arguments): return self.target(self, *arguments)
    def get(self, name): return pickles.loads(file(name).read_bytes(), self.classes)
    def put(self, name, value): file(name).write_bytes(pickles.dumps(value, self.classes))
def registered(name): return Function(file(name).read_bytes())
if file("release").exists():
    release = Release.FromString(file("release").read_bytes())
    if release.source:
        source.install(release.source, tempfile.mkdtemp(dir=os.environ["FILES"]))
    for function, code in zip(release.dags[0].dag.functions, release.dags[0].functions):
        globals()[function.name] = Function(code)
"""


class Project:
    """The user's files are in `home`, which no executor can import from. Values are files in `files`."""

    def __init__(self, place, python=sys.executable):
        self.python = python
        self.home, self.files, self.libraries = place / "home", place / "files", place / "site-packages"
        for directory in (self.home, self.files, self.libraries):
            directory.mkdir(parents=True)

    def write(self, path, text=""):
        file = self.home / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(textwrap.dedent(text))
        return file

    def install(self, path, text=""):
        """Writes a file of a library, which clients and executors can import."""
        return self.write(self.libraries / path, text)

    def script(self, text, path="main.py", **options):
        """Runs a client that is a file."""
        self.write(path, _CLIENT + textwrap.dedent(text))
        return self.run([path], self.home, **options)

    def client(self, text, **options):
        """Runs a client without a file, like a notebook."""
        return self.run(["-c", _CLIENT + textwrap.dedent(text)], self.home, **options)

    def executor(self, text, **options):
        """Runs code that has each function of the release as a global."""
        return self.run(["-c", _EXECUTOR + textwrap.dedent(text)], self.files, **options)

    def release(self):
        return messages.Release.FromString((self.files / "release").read_bytes())

    def run(self, arguments, directory, python=None, fails=False, **variables):
        """Returns the output, or with `fails` the last line of the error."""
        python = python or self.python
        path = [self.libraries, Path(aft_cloudburst.__file__).parents[1]]
        if python == OLD_PYTHON:
            path.append(Path(python).parents[1] / "pinned")
        variables = {
            "PYTHONPATH": os.pathsep.join(map(str, path)),
            "FILES": str(self.files),
            **variables,
        }
        # A cached module counts as current if its file has changed within the same second.
        for cached in self.home.parent.rglob("__pycache__/*.pyc"):
            cached.unlink()
        done = subprocess.run(
            [python, *arguments],
            cwd=directory,
            env=variables,
            capture_output=True,
            text=True,
            check=False,
        )
        assert bool(done.returncode) == fails, done.stdout + done.stderr
        return done.stderr.splitlines()[-1] if fails else done.stdout.strip()
