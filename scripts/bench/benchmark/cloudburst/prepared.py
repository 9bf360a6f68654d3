"""The programs that the user has prepared, and what is missing among them."""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

#: What the benchmark runs of Cloudburst. Together, these modules import all of its requirements.
_MODULES = "client.client", "server.executor.server", "server.scheduler.server"
_TOOLS = {"ip": "iproute2", "unshare": "util-linux", "nsenter": "util-linux", "setpriv": "util-linux"}


@dataclass(frozen=True)
class Setting:
    """An option that names a prepared program."""

    variable: str
    meaning: str


SETTINGS = {
    "cloudburst": Setting(
        "AFT_TEST_CLOUDBURST", "the checkout of Cloudburst and Anna's Python client, as in PYTHONPATH"
    ),
    "python": Setting("AFT_TEST_CLOUDBURST_PYTHON", "a Python with Cloudburst's requirements"),
    "anna_kvs": Setting("AFT_BENCH_ANNA_KVS", "Anna's storage node, the program anna-kvs"),
    "anna_route": Setting("AFT_BENCH_ANNA_ROUTE", "Anna's routing tier, the program anna-route"),
    "anna_cache": Setting("AFT_BENCH_ANNA_CACHE", "Cloudburst's cache, the program anna-cache"),
}


def option_of(name: str) -> str:
    """Spell a setting as its option."""
    return "--" + name.replace("_", "-")


def add_settings(parser: argparse.ArgumentParser, names: Iterable[str]) -> None:
    """Add the options of these settings."""
    for name in names:
        setting = SETTINGS[name]
        parser.add_argument(
            option_of(name),
            metavar="PATHS" if name == "cloudburst" else "PROGRAM",
            type=_folders if name == "cloudburst" else absolute,
            default=os.environ.get(setting.variable, ""),
            help=f"{setting.meaning} (default: ${setting.variable})",
        )


def absolute(program: str) -> str:
    """Make a path absolute, since each process has a working directory of its own."""
    return program and os.path.abspath(shutil.which(program) or program)


def _folders(text: str) -> str:
    return os.pathsep.join(os.path.abspath(path) for path in text.split(os.pathsep) if path)


@dataclass(frozen=True)
class Prepared:
    """The value of each of `SETTINGS`. Paths are absolute, and a missing one is empty."""

    cloudburst: str
    python: str
    anna_kvs: str = ""
    anna_route: str = ""
    anna_cache: str = ""

    def environment(self, *paths: str) -> dict[str, str]:
        """The variables of a process that imports Cloudburst."""
        return {
            "PYTHONPATH": os.pathsep.join([*paths, self.cloudburst]),
            "PYTHONDONTWRITEBYTECODE": "1",
            # numpy would start a thread for each core in each process.
            "OPENBLAS_NUM_THREADS": "1",
        }

    def faults(self, place: str, needed: Iterable[str] = SETTINGS) -> Iterator[str]:
        """Say what is wrong with the programs. An import of Cloudburst leaves a log in ``place``."""
        for name in needed:
            setting, value = SETTINGS[name], getattr(self, name)
            if not value:
                yield f"pass {option_of(name)} or set {setting.variable}: {setting.meaning}"
            elif name != "cloudburst" and not shutil.which(value):
                yield f"{option_of(name)}: {value} is not a program"
        if self.cloudburst and shutil.which(self.python):
            imports = "; ".join(f"import cloudburst.{module}" for module in _MODULES)
            variables = os.environ | self.environment()
            if cause := _failure([self.python, "-c", imports], place, variables):
                yield f"{self.python} cannot import Cloudburst from {self.cloudburst}: {cause}"

    def versions(self) -> str:
        """Name the versions that change the figures most."""
        program = (
            "import platform, cloudpickle, zmq; print('Python %s, cloudpickle %s, pyzmq %s'"
            " % (platform.python_version(), cloudpickle.__version__, zmq.__version__))"
        )
        variables = os.environ | self.environment()
        return subprocess.check_output([self.python, "-c", program], env=variables, text=True).strip()


def faults_of_machine() -> Iterator[str]:
    """Say why this machine cannot run clusters in namespaces."""
    missing = [tool for tool in _TOOLS if not shutil.which(tool)]
    for tool in missing:
        yield f"the program {tool} is missing: install {_TOOLS[tool]}"
    trial = ["unshare", "--net", "--mount", "ip", "link", "add", "hub", "type", "bridge"]
    if not missing and (cause := _failure(trial, "/", dict(os.environ))):
        yield f"cannot create network namespaces, which needs root: {cause}"


def _failure(command: list[str], place: str, variables: dict[str, str]) -> str:
    """Run a command, and return the last line of its error, if it fails."""
    done = subprocess.run(command, cwd=place, env=variables, capture_output=True, text=True, check=False)
    lines = done.stderr.strip().splitlines() or [f"exit status {done.returncode}"]
    return lines[-1] if done.returncode else ""
