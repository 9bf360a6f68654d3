"""The Python client of each release works with the current sidecar, also over a restart."""

from __future__ import annotations

import pytest

import releases
from releases import RELEASES
from restarts import Site

VERSIONS = list(RELEASES)
#: Release 0.1.0 has only the sockets.
CLIENTS = [("0.1.0", "call")] + [(one, way) for one in VERSIONS[1:] for way in ("call", "grpc", "http")]


@pytest.fixture(params=CLIENTS, ids="-".join)
def client(request):
    """The version of a client, and its way to the sidecar."""
    return request.param


@pytest.fixture
def run(client, launch, place):
    """Run a program with the client, and restart the sidecar on request. Returns the restarts."""
    version, way = client
    tree = releases.extract(version, place / "release", "python/aft")
    site = Site(launch, "node")
    address = str(site.daemon.ipc) if way == "call" else site.daemon.url(way)

    def run(name):
        lines = []
        with releases.start_program(tree, name, address) as program:
            for line in program.stdout:
                lines.append(line.strip())
                if lines[-1] in ("kill", "terminate"):
                    getattr(site.daemon, lines[-1])()
                    site.start()
                    print(file=program.stdin, flush=True)
        assert program.returncode == 0, f"{name} failed with the client of {version}"
        assert lines.pop() == str(tree / "python/aft/__init__.py"), "another client ran"
        return lines

    return run


def test_the_programs_of_a_release_and_of_earlier_ones_work(client, run):
    for version in releases.up_to(client[0]):
        assert run(f"calls_{version.replace('.', '_')}.py") == []


def test_functions_take_effect_once_over_restarts(run):
    assert run("over_restarts.py") == ["kill"] * 4 + ["terminate", "kill"]
