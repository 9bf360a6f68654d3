"""Sidecars on Anna with short retention times, each under a new name, and their logs."""

from __future__ import annotations

from collections.abc import Callable

from anna import IP, Reader, Server, storage
from daemon import BINARY, Daemon
from ports import free_offset

PATIENCE_S = 120
#: The number in the seal of a log whose retirement is complete: see docs/formats.md.
EMPTIED = 3
#: Number of names in the first ring of a log.
FIRST_RING = 128
SHORT_TIMES = ("--sweep-each=1s", "--txn-lifetime=2s", "--clock-bound=1s", "--retry-window=20s")


class Sidecars:
    """Starts sidecars on one server."""

    def __init__(self, server: Server, store: Reader, launch: Callable[..., Daemon]) -> None:
        self.server, self._store, self._launch = server, store, launch
        self._nodes: dict[Daemon, str] = {}

    def start(self, program: str = BINARY) -> Daemon:
        offset = free_offset()
        options = storage(self.server, "--port-offset", offset, *SHORT_TIMES)
        sidecar = self._launch(*options, name=offset, program=program).wait_until_ready()
        self._nodes[sidecar] = f"{IP}:{offset}"
        return sidecar

    def seals(self, sidecar: Daemon) -> list[int]:
        """The number in the seal of each log of a sidecar, or 0 for a log without a seal."""
        found = (self._store.lww(f"aft~s~{log}") for log in self._logs(sidecar))
        return [seal.timestamp if seal else 0 for seal in found]

    def log_bytes(self, sidecar: Daemon) -> int:
        """The size of the short logs of a sidecar."""
        names = (f"aft~l~{log}~{index}" for log in self._logs(sidecar) for index in range(FIRST_RING))
        return sum(len(self._store.get(name).payload) for name in names)

    def _logs(self, sidecar: Daemon) -> list[str]:
        node = self._nodes[sidecar]
        return [f"{node}~{one.decode()}" for one in sorted(self._store.elements(f"aft~n~{node}"))]
