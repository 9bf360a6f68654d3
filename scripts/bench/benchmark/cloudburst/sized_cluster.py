"""The cluster of `scripts/benchmark cloudburst-sizes`, which runs one job at a time."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path

from benchmark.cloudburst.cluster import NODES, PROGRAMS, Variant
from benchmark.cloudburst.machines import Machine, Machines
from benchmark.cloudburst.prepared import Prepared
from benchmark.cloudburst.scheduler_cluster import SchedulerCluster

_DAEMONS = "scheduler", *(f"sidecar{number}" for number in range(NODES))
#: The machine of the stubs, and one that does not exist.
_STUBS_IP, _NOWHERE_IP = "10.231.8.200", "10.231.8.201"


class SizedCluster(SchedulerCluster):
    """Two nodes with two executors each, and a scheduler that also takes calls over HTTP."""

    def __init__(self, machines: Machines, prepared: Prepared, variant: Variant) -> None:
        super().__init__(machines, prepared, variant, delay_s=0, is_spread=True)
        self._caller = machines.add()
        self.deploy()
        self.spread()
        self.fill()

    def run(self, client: str, job: str, size: int) -> str:
        """Run `sized_jobs.py`, and return the last line that it has printed."""
        arguments = [self._head.ip, self._caller.ip, client, job, str(size)]
        command = [self._prepared.python, str(PROGRAMS / "sized_jobs.py"), *arguments]
        self.machines.run(self._caller, "job", command, self._prepared.environment(self.variant.adapter))
        return self.machines.output("job").rstrip().rpartition("\n")[2]

    @contextlib.contextmanager
    def stubs(self, count: int) -> Iterator[None]:
        """Give the first sidecar further executors, which do nothing."""
        node = self._nodes[0]
        arguments = [str(self._sockets(node)), self._head.ip, _STUBS_IP, str(count)]
        command = [self._prepared.python, str(PROGRAMS / "stubs.py"), *arguments]
        self.machines.start(node, "stubs", command, self._prepared.environment(self.variant.adapter))
        self._wait_until(lambda: "ready" in self.machines.output("stubs"), "the stubs")
        yield
        self.machines.stop("stubs")

    def reset_peaks(self) -> None:
        """Let the peak memory of each daemon count from its present size."""
        for name in _DAEMONS:
            Path(f"/proc/{self.machines.pid_of(name)}/clear_refs").write_text("5")

    def peak_bytes(self) -> dict[str, int]:
        """The peak memory of each daemon."""
        statuses = {name: Path(f"/proc/{self.machines.pid_of(name)}/status") for name in _DAEMONS}
        return {
            name: 1024 * int(re.findall(r"VmHWM:\s*(\d+)", status.read_text())[0])
            for name, status in statuses.items()
        }

    def _further_scheduler_options(self, nodes: list[Machine]) -> list[str]:
        places = {"here": nodes[0].ip, "there": nodes[1].ip, "stub": _STUBS_IP, "parked": _NOWHERE_IP}
        # Only the machines of this cluster can reach the port.
        http = [f"--http={self._head.ip}:5080", "--insecure-listen"]
        return [*http, *(f"--place={function}={ip}" for function, ip in places.items())]
