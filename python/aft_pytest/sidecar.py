"""The fixture ``aft``, which gives a test an empty sidecar."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from aft.testing import FakeAft, MemorySidecar

_KINDS = {"fake": ["fake"], "sidecar": ["sidecar"], "both": ["fake", "sidecar"]}
_HELP = "what the fixture aft is: fake (default), sidecar (the program in AFT_BIN or PATH), or both"

_environments = [(dict(os.environ), os.getcwd())]
"""The variables and the working directory with which modules may have made their clients."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Declare the option ``--aft``, also for the configuration file."""
    parser.getgroup("aft").addoption("--aft", choices=list(_KINDS), help=_HELP)
    parser.addini("aft", _HELP, default="fake")


def pytest_collection_finish() -> None:
    """Note the environment again: a ``conftest.py`` may have changed it."""
    _environments.append((dict(os.environ), os.getcwd()))


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Run a test twice if both kinds of sidecar are chosen."""
    if "_aft_kind" in metafunc.fixturenames and len(kinds := _kinds(metafunc.config)) > 1:
        metafunc.parametrize("_aft_kind", kinds)


def _kinds(config: pytest.Config) -> list[str]:
    chosen = config.getoption("aft") or config.getini("aft")
    if chosen not in _KINDS:
        raise pytest.UsageError(f"the option aft is {chosen!r}, and must be fake, sidecar or both")
    return _KINDS[chosen]


@pytest.fixture
def _aft_kind(pytestconfig: pytest.Config) -> str:
    return _kinds(pytestconfig)[0]


@pytest.fixture(autouse=True)
def _aft_first(request: pytest.FixtureRequest) -> None:
    """Let the sidecar also serve the other fixtures of a test, such as one that deletes all keys."""
    if "_aft_kind" in request.fixturenames:
        request.getfixturevalue("aft_sidecar")


@pytest.fixture
def aft_store() -> str | None:
    """Override this with the URL of a test database, and the fixture aft is a real sidecar on it."""
    return None


@pytest.fixture
def aft_sidecar(
    _aft_kind: str, aft_store: str | None, monkeypatch: pytest.MonkeyPatch
) -> Iterator[FakeAft | MemorySidecar]:
    """Give an empty sidecar, in the place of AFT_IPC_DIR and aft.start. --aft chooses its kind."""
    from aft.testing import _stand_in

    while _environments:
        _stand_in.note_places(*_environments.pop())
    with _stand_in.sidecar_of_test(_aft_kind, aft_store, monkeypatch) as sidecar:
        yield sidecar


@pytest.fixture
def aft(aft_sidecar: FakeAft | MemorySidecar) -> FakeAft | MemorySidecar:
    """Give the same as aft_sidecar. In the test, this name hides the module aft."""
    return aft_sidecar
