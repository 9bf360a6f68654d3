"""A plug-in of pytest, with the fixture ``aft``. pytest finds the plug-in by its entry point."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import pytest

from aft._defaults import use
from aft.testing import FakeAft, MemorySidecar

_KINDS = {"fake": ["fake"], "sidecar": ["sidecar"], "both": ["fake", "sidecar"]}
_HELP = "what the fixture aft is: fake (default), sidecar (the program in AFT_BIN or PATH), or both"


def pytest_addoption(parser: pytest.Parser) -> None:
    """Declare the option ``--aft``, also for the configuration file."""
    parser.getgroup("aft").addoption("--aft", choices=list(_KINDS), help=_HELP)
    parser.addini("aft", _HELP, default="fake")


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


@pytest.fixture
def aft_sidecar(_aft_kind: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeAft | MemorySidecar]:
    """Give an empty sidecar, which decorated functions use by default. --aft chooses its kind."""
    with contextlib.ExitStack() as stack:
        sidecar: FakeAft | MemorySidecar
        if _aft_kind == "fake":
            sidecar = FakeAft()
        else:
            sidecar = stack.enter_context(MemorySidecar())
            # For `aft.Client()`, also in processes that the test starts.
            monkeypatch.setenv("AFT_IPC_DIR", str(sidecar.ipc_dir))
        with use(sidecar.client(), sidecar.async_client()):
            yield sidecar


@pytest.fixture
def aft(aft_sidecar: FakeAft | MemorySidecar) -> FakeAft | MemorySidecar:
    """Give the same as aft_sidecar. In the test, this name hides the module aft."""
    return aft_sidecar
