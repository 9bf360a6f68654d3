"""The rows that count instructions under valgrind. Timers count, too, so use a quiet machine."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from redis import Redis

from benchmark import servers
from benchmark.figure import Figure
from benchmark.rig import Rig

CALLS_IN_A_TURN = 100
#: The aims, in thousands of instructions for one call, for a release build on x86-64 and Python 3.11.
USUAL_ON_REDIS = {
    "chain": {"client": 760, "sidecars": 730, "store": 960},
    "transfer": {"client": 395, "sidecars": 325, "store": 495},
    "message": {"client": 465, "sidecars": 815, "store": 2080},
}
USUAL_ON_POSTGRES = {
    "chain": {"client": 800, "sidecars": 860},
    "transfer": {"client": 395, "sidecars": 325},
    "message": {"client": 465, "sidecars": 790},
}
#: Other versions of Rust, Python and Redis run other code.
MARGIN = 1.3
#: With these thresholds, glibc avoids the string instructions, which valgrind counts once for each byte.
TUNABLES = ":".join(f"glibc.cpu.x86_rep_{name}_threshold={1 << 30}" for name in ("movsb", "stosb"))


class Meter:
    """Counts the instructions of all processes that run under its `command`."""

    def __init__(self, place: Path) -> None:
        place.mkdir()
        self._place = place
        self._pipes = f"--vgdb-prefix={place}/vgdb"
        self.command = ["env", f"GLIBC_TUNABLES={TUNABLES}", "valgrind", "--tool=callgrind", self._pipes]
        self.command += ["--instr-atstart=no", f"--callgrind-out-file={place}/counts.%p"]
        self.command += [f"--log-file={place}/%p.log"]

    def tell(self, *words: str) -> None:
        """Give each process a command of callgrind."""
        for pipe in self._place.glob("vgdb-from-vgdb-to-*"):
            pid = re.findall(r"\d+", pipe.name)[0]
            command = ["vgdb", self._pipes, f"--pid={pid}", *words]
            subprocess.run(command, check=True, capture_output=True, timeout=120)

    def since_last_call(self) -> int:
        """Give the instructions of all threads, outside of the kernel."""
        self.tell("dump")
        total = 0
        for dump in self._place.glob("counts.*.*"):
            total += int(re.findall(r"^totals: (\d+)", dump.read_text(), re.MULTILINE)[0])
            dump.unlink()
        if not total:
            raise RuntimeError(f"valgrind has counted nothing for the {self._place.name}")
        return total


class _CountedClient:
    """Runs `counted_client.py` and its two children under valgrind."""

    def __init__(self, rig: Rig, url: str, meters: Mapping[str, Meter]) -> None:
        program = rig.place / "counted-aft"
        sidecar = shlex.join([*meters["sidecars"].command, rig.program])
        program.write_text(f'#!/bin/sh\nexec {sidecar} "$@"\n')
        program.chmod(0o755)
        command = [sys.executable, "-m", "benchmark.counted_client", url, str(program)]
        self._process = rig.enter_context(
            subprocess.Popen(
                meters["client"].command + command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                env=os.environ | {"PYTHONHASHSEED": "0"},
                text=True,
            )
        )

    def call(self, work: str, times: int) -> None:
        print(work, times, file=self._process.stdin, flush=True)
        if not (self._process.stdout and self._process.stdout.readline()):
            raise RuntimeError(f"the client has ended in the work {work}")


def _figures(
    rig: Rig, store: str, url: str, usual: Mapping[str, Mapping[str, int]], meters: dict[str, Meter]
) -> list[Figure]:
    meters |= {part: Meter(rig.place / part) for part in ("client", "sidecars")}
    client = _CountedClient(rig, url, meters)
    client.call("chain", 0)
    for meter in meters.values():
        meter.tell("instrumentation", "on")

    def turn(work: str) -> dict[str, int]:
        client.call(work, CALLS_IN_A_TURN)
        return {part: meter.since_last_call() for part, meter in meters.items()}

    figures = []
    for work, parts in usual.items():
        turns = [turn(work) for _ in range(1 + rig.effort.rounds)]
        for part, usual_count in parts.items():
            # The warm-up and the timers only add instructions.
            count = min(counts[part] for counts in turns) / CALLS_IN_A_TURN / 1000
            title = f"instructions of a {work} on {store}: {part}"
            figures.append(Figure(title, "thousand", count, at_most=round(MARGIN * usual_count)))
    return figures


def costs_redis(rig: Rig) -> list[Figure]:
    """The instructions of a chain, a transfer and a message: in the client, its children and Redis."""
    meter = Meter(rig.place / "store")
    url = rig.enter_context(servers.redis(rig.place, meter.command))
    # Under valgrind, ten rounds of upkeep a second would be a large part of the count.
    Redis.from_url(url).config_set("hz", "1")
    return _figures(rig, "Redis", url, USUAL_ON_REDIS, meters={"store": meter})


def costs_postgres(rig: Rig) -> list[Figure]:
    """The same on PostgreSQL, whose own instructions do not count."""
    return _figures(
        rig, "PostgreSQL", rig.enter_context(servers.postgres()), USUAL_ON_POSTGRES, meters={}
    )
