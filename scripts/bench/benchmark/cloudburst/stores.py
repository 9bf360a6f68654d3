"""The stores other than Anna."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from benchmark.cloudburst.machines import Machine, Machines

REDIS, POSTGRES = "redis", "postgres"
_PROGRAMS = {REDIS: ["redis-server"], POSTGRES: ["initdb", "postgres"]}
#: PostgreSQL refuses to run as root.
_NOBODY = 65_534
_AS_NOBODY = [
    "setpriv",
    f"--reuid={_NOBODY}",
    f"--regid={_NOBODY}",
    "--clear-groups",
    "--pdeathsig=KILL",
]


@dataclass(frozen=True)
class Server:
    """A running server. Its URL has a place for the address under which the sidecars reach it."""

    port: int
    url: str


def faults(setup: str) -> Iterator[str]:
    """Name the programs that a setup lacks."""
    for program in _PROGRAMS.get(setup, ()):
        if not shutil.which(program):
            yield f"the setup {setup} needs the program {program} in PATH; --only chooses other setups"


def start(setup: str, machines: Machines, machine: Machine) -> Server:
    """Start Redis with a sync each second, or PostgreSQL with a sync for each commit."""
    if setup == REDIS:
        durability = ["--appendonly", "yes", "--appendfsync", "everysec", "--save", ""]
        machines.start(machine, REDIS, ["redis-server", "--protected-mode", "no", *durability], {})
        return Server(6379, "redis://{}")
    data = Path(machines.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
    os.chown(data, _NOBODY, _NOBODY)
    creation = ["initdb", "--auth=trust", "--username=postgres", "--no-locale", "--pgdata", str(data)]
    subprocess.run([*_AS_NOBODY, *creation], cwd="/", capture_output=True, check=True)
    with (data / "pg_hba.conf").open("a") as rules:
        rules.write("host all all samenet trust\n")
    server = ["env", "--chdir=/", *_AS_NOBODY, "postgres", "-D", str(data), "-h", machine.ip, "-k", ""]
    machines.start(machine, POSTGRES, server, {})
    return Server(5432, "postgres://postgres@{}/postgres")
