"""Programs that follow the last release's manual work, with that release's client and with today's."""

from __future__ import annotations

import pytest

import releases
from releases import LAST, PROGRAMS, ROOT
from restarts import Site

CLIENTS = [(LAST, "call"), (LAST, "grpc"), (LAST, "http"), ("today", "call")]


@pytest.fixture(params=CLIENTS, ids="-".join)
def run(request, launch, place):
    """Run a program with a client, and restart the sidecar on request. Returns the restarts."""
    version, way = request.param
    tree = releases.extract(LAST, place / "release", "python/aft") if version == LAST else ROOT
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


def test_the_programs_of_the_last_release_work(run):
    names = sorted(path.name for path in PROGRAMS.glob("calls_*.py"))
    assert names
    for name in names:
        assert run(name) == []


def test_functions_take_effect_once_over_restarts(run):
    assert run("over_restarts.py") == ["kill"] * 4 + ["terminate", "kill"]
