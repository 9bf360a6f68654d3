from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

import aft
from aft.testing import FakeAft
from tests.responder import Responder
from tests.sidecar import BINARY, WAYS, Sidecar
from tests.world import World


@pytest.fixture
def ipc_dir() -> Iterator[Path]:
    # Not tmp_path: its paths can be too long for a Unix socket.
    directory = Path(tempfile.mkdtemp(prefix="aft"))
    yield directory
    shutil.rmtree(directory, ignore_errors=True)


@pytest.fixture
def responder(ipc_dir: Path) -> Iterator[Responder]:
    sidecar = Responder(ipc_dir)
    yield sidecar
    sidecar.close()


@pytest.fixture
def client(ipc_dir: Path) -> Iterator[aft.Client]:
    with aft.Client(ipc_dir) as client:
        yield client


@pytest.fixture(params=["fake", *WAYS])
def world(request: pytest.FixtureRequest, ipc_dir: Path) -> Iterator[World]:
    """The in-memory sidecar, and then the real one on each way: all pass the same tests."""
    if request.param == "fake":
        yield World(fake=FakeAft())
    elif BINARY is None:
        pytest.skip("the daemon is not built")
    else:
        daemon = Sidecar.over(request.param, ipc_dir)
        with World(ipc_dir=daemon.url, credentials=daemon.credentials) as real:
            yield real
        daemon.end()
