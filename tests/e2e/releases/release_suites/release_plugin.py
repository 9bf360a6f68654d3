"""A plug-in of pytest that runs the Python tests of a release against today's client and sidecar.

`test_released_suites.py` and `test_released_cloudburst.py` prepare the tests, and start pytest with
this plug-in.
"""

from __future__ import annotations

import atexit
import configparser
import os
import subprocess
from fnmatch import fnmatchcase
from pathlib import Path

_LIST = configparser.ConfigParser(interpolation=None)
_LIST.read_string(Path(__file__).with_name("left-out.ini").read_text())
LEFT_OUT = [pattern for reason in _LIST.sections() for pattern in _LIST[reason]["tests"].split()]
#: Parameters that repeat a test over the network, or with another mock. Today's tests cover these.
OTHER_WAYS = {"world": ("grpc", "http", "token"), "calls": (False, "batched")}


class PrivateName(BaseException):
    """A test has used a private name. No `except Exception` of the client or the test hides that."""


class _Private(type):
    """Its classes stand for private names. A module may name them, and a test may not use them."""

    def __getattr__(cls, name):
        if name.startswith("_") or name == "pytestmark":
            raise AttributeError(name)
        return private(f"{cls.__name__}.{name}")

    def _use(cls, *_arguments, **_options):
        if "PYTEST_CURRENT_TEST" in os.environ:
            raise PrivateName(f"{cls.__name__} is private: add the test to left-out.ini")
        return cls

    __call__ = __add__ = __radd__ = __sub__ = __mul__ = __rmul__ = __floordiv__ = _use

    def __iter__(cls):
        return iter([cls._use()])

    def __index__(cls):
        return cls._use() and 1


def private(name):
    return _Private(name, (), {})


class Responder:
    """Today's sidecar, in the place of a release's mock, which is made of private names."""

    def __init__(self, directory, _calls=True):
        options = ["--storage=memory", f"--ipc-dir={directory}", "--admin=127.0.0.1:0"]
        self._process = subprocess.Popen(
            [os.environ["AFT_BIN"], "sidecar", *options],
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )
        # A test that fails does not always close its mock.
        atexit.register(self._process.kill)
        assert self._process.stdout.readline().startswith(b"ready")
        self.directory = directory

    def __getattr__(self, name):
        raise PrivateName(f"only the mock has `{name}`: add the test to left-out.ini")

    def close(self):
        with self._process:
            self._process.kill()
        # As after the mock: without this file, a client does not wait for the next sidecar.
        (Path(self.directory) / ".aft.lock").unlink(missing_ok=True)


def pytest_addoption(parser):
    parser.addoption("--release", help="the version whose tests run")
    parser.addoption(
        "--copies", default=os.devnull, help="a file with MODULE::TEST for each test that runs elsewhere"
    )


def is_listed(name):
    return any(fnmatchcase(name, pattern) for pattern in LEFT_OUT)


def is_left_out(config, module, test):
    return is_listed(f"{config.getoption('release')}/{module}::{test}")


def pytest_ignore_collect(collection_path, config):
    if not collection_path.match("test_*.py"):
        return None
    return is_left_out(config, collection_path.stem, "*") or None


def pytest_collection_modifyitems(config, items):
    copies = set(Path(config.getoption("copies")).read_text().split())

    def is_kept(item):
        if f"{item.path.stem}::{item.originalname}" in copies:
            return False
        given = item.callspec.params if hasattr(item, "callspec") else {}
        if any(given.get(fixture) in ways for fixture, ways in OTHER_WAYS.items()):
            return False
        return not any(
            is_left_out(config, item.path.stem, name) for name in (item.originalname, item.name)
        )

    items[:] = filter(is_kept, items)
