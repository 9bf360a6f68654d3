"""A container of a daemon, run as a process on a loopback address of its own."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from daemon import BINARY, run, until

WAIT_S = 120


class Container:
    """A daemon that takes all options from its environment."""

    def __init__(
        self, place: Path, command: list[str], given: dict[str, str], user: tuple[str, ...] = ()
    ) -> None:
        self.role, self.ip = command[0], given["AFT_IP"]
        # In a real container, 0.0.0.0 stands only for the container's own addresses.
        self.given = {name: value.replace("0.0.0.0", self.ip) for name, value in given.items()}
        self.given.setdefault("AFT_IPC_DIR", str(place / self.ip))
        self.log = place / f"{self.ip}.log"
        binary = str(place / "aft") if user else BINARY
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                [*user, binary, *command], env={**os.environ, **self.given}, stdout=log, stderr=log
            )

    def execute(self, *command: str) -> subprocess.CompletedProcess[str]:
        assert command[0] == "aft"
        assert self.process.poll() is None, self.log.read_text()
        return run(*command[1:], **self.given)

    def await_success(self, *command: str) -> None:
        until(lambda: self.execute(*command).returncode == 0, WAIT_S)

    def await_ports(self, expected: set[int]) -> None:
        """One read of the kernel's list can miss a socket while other tests open sockets."""
        until(lambda: self.ports() == expected, WAIT_S)

    def ports(self) -> set[int]:
        """The ports on which the daemon listens."""
        address = bytes(map(int, reversed(self.ip.split(".")))).hex().upper()
        rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:])
        return {int(row[1][-4:], 16) for row in rows if row[1].startswith(address) and row[3] == "0A"}
