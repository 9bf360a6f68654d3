"""Machines that can be cut off from each other: network namespaces without a way out."""

from __future__ import annotations

import itertools
import os
import subprocess

_numbers = itertools.count()


def needs_namespaces() -> str | None:
    """The reason why this machine cannot cut nodes off from each other, or `None`."""
    if os.geteuid() != 0:
        return "only root can make network namespaces"
    name = f"aft-try{os.getpid()}"
    tried = subprocess.run(
        f"ip netns add {name} && ip -n {name} link add hub type bridge;"
        f" code=$?; ip netns del {name}; exit $code",
        shell=True,
        capture_output=True,
        text=True,
        check=False,
    )
    return f"no network namespaces: {tried.stderr.strip()}" if tried.returncode else None


class Network:
    """A machine for each node and one for the store, on one bridge. Each pair can be cut off."""

    def __init__(self) -> None:
        #: The namespace of the bridge. The network of the tests themselves does not change.
        self.bridge = f"aft{os.getpid()}-{next(_numbers)}"
        self.spaces = [self.bridge]
        self._link = f"ip -n {self.bridge} link"
        self.run(f"ip netns add {self.bridge}", f"{self._link} add hub up type bridge")

    def run(self, *commands: str) -> None:
        for command in commands:
            subprocess.run(command.split(), check=True, capture_output=True)

    def join(self, number: int) -> tuple[str, list[str]]:
        """Add a machine. Return its address, and the command that runs other commands on it."""
        space, link = f"{self.bridge}-{number}", f"cable{number}"
        address = f"10.231.7.{number}"
        self.spaces.append(space)
        within = f"ip -n {space}"
        self.run(
            f"ip netns add {space}",
            f"{self._link} add {link} type veth peer name eth0 netns {space}",
            f"{self._link} set {link} master hub up",
            f"{within} addr add {address}/24 dev eth0",
            # A machine that joins again keeps its hardware address, which the others have cached.
            f"{within} link set eth0 address 02:00:00:00:00:{number:02x} up",
            f"{within} link set lo up",
        )
        return address, ["ip", "netns", "exec", space]

    def cut(self, one: int, other: int) -> None:
        for here, there in ((one, other), (other, one)):
            self.run(f"ip -n {self.bridge}-{here} route add blackhole 10.231.7.{there}/32")

    def heal(self, one: int, other: int) -> None:
        for here, there in ((one, other), (other, one)):
            self.run(f"ip -n {self.bridge}-{here} route del blackhole 10.231.7.{there}/32")

    def unplug(self, number: int) -> None:
        """Cut a machine off from all others. It sees no error: its packets get lost."""
        self.run(f"{self._link} set cable{number} nomaster")

    def plug(self, number: int) -> None:
        self.run(f"{self._link} set cable{number} master hub")

    def close(self) -> None:
        for space in self.spaces:
            subprocess.run(["ip", "netns", "del", space], check=False)
