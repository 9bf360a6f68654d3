"""A plug-in of pytest, with the fixture ``aft``. pytest finds the plug-in by its entry point."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import pytest

from aft._defaults import use
from aft._ipc import DIR_VARIABLE, IpcDir
from aft._pool import Pool
from aft.aio._pool import AsyncPool
from aft.testing import FakeAft, MemorySidecar
from aft.testing._redirect import default_places, redirect

_KINDS = {"fake": ["fake"], "sidecar": ["sidecar"], "both": ["fake", "sidecar"]}
_HELP = "what the fixture aft is: fake (default), sidecar (the program in AFT_BIN or PATH), or both"
_NO_SIDECAR = "/nonexistent/other-processes-need-pytest--aft=sidecar"
"""With the fake, ``AFT_IPC_DIR`` names a missing directory, whose name errors show."""

_places = default_places()
"""What ``aft.Client()`` has meant while modules were imported, and during earlier tests."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Declare the option ``--aft``, also for the configuration file."""
    parser.getgroup("aft").addoption("--aft", choices=list(_KINDS), help=_HELP)
    parser.addini("aft", _HELP, default="fake")


def pytest_collection_finish() -> None:
    """Note the default sidecar again: a ``conftest.py`` may have changed the environment."""
    _places.update(default_places())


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
def aft_sidecar(_aft_kind: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeAft | MemorySidecar]:
    """Give an empty sidecar, which takes the place of the one in AFT_IPC_DIR. --aft chooses its kind."""
    with contextlib.ExitStack() as stack:
        sidecar: FakeAft | MemorySidecar
        if _aft_kind == "fake":
            sidecar = FakeAft()
            directory = _NO_SIDECAR
        else:
            sidecar = stack.enter_context(MemorySidecar())
            directory = str(sidecar.ipc_dir)
        places = default_places()
        # For processes that the test starts.
        monkeypatch.setenv(DIR_VARIABLE, directory)
        _places.update(default_places())
        # Not the test's own `monkeypatch`, whose `undo` would end the protection.
        patch = stack.enter_context(monkeypatch.context())
        # Clients of their own, since a test may close the default clients.
        blocking, awaiting = sidecar.client()._driver, sidecar.async_client()._driver
        redirect(patch, places | _places, blocking, lambda: Pool(IpcDir(directory)))
        redirect(patch, places | _places, awaiting, lambda: AsyncPool(IpcDir(directory)))
        with use(sidecar.client(), sidecar.async_client()):
            yield sidecar


@pytest.fixture
def aft(aft_sidecar: FakeAft | MemorySidecar) -> FakeAft | MemorySidecar:
    """Give the same as aft_sidecar. In the test, this name hides the module aft."""
    return aft_sidecar
