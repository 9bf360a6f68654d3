"""Machines with processes. They can lose their power, and the packets of other machines."""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import signal
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from namespaces import Network

_CLONE_NEWNET = 0x40000000
#: A hardware address that no machine has.
_NOBODY = "02:00:00:00:ff:ff"


class Machine:
    """A network namespace on the bridge of a `Network`."""

    def __init__(self, network: Network, name: str, number: int) -> None:
        self.name = name
        self.processes: list[Process] = []
        self._network = network
        self._number = number
        self._space = f"{network.bridge}-{number}"
        self.power_on()

    @property
    def is_on(self) -> bool:
        return self._space in self._network.spaces

    def power_on(self) -> None:
        self.ip, self.on = self._network.join(self._number)

    def power_off(self) -> None:
        """The cable goes first, so that no other machine learns that a connection has closed."""
        self._network.run(f"ip -n {self._space} link del eth0")
        for process in self.processes:
            process.kill()
        self._network.run(f"ip netns del {self._space}")
        self._network.spaces.remove(self._space)

    @contextlib.contextmanager
    def cut_from(self, other: Machine) -> Iterator[None]:
        """Lose all packets between two machines. A missing route would give the sender an error."""
        ends = [(self._space, other.ip), (other._space, self.ip)]
        for space, ip in ends:
            self._network.run(f"ip -n {space} neigh replace {ip} lladdr {_NOBODY} dev eth0")
        try:
            yield
        finally:
            for space, ip in ends:
                # Unlike `del`, this also succeeds after a reboot or a second cut has removed the entry.
                self._network.run(f"ip -n {space} neigh flush to {ip} nud permanent")

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """Run this thread, and the threads that it starts meanwhile, on the machine."""
        with open("/proc/thread-self/ns/net") as home, open(f"/run/netns/{self._space}") as here:
            _enter(here.fileno())
            try:
                yield
            finally:
                _enter(home.fileno())


def _enter(namespace: int) -> None:
    if ctypes.CDLL(None, use_errno=True).setns(namespace, _CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "cannot enter a network namespace")


class Process:
    """A program with a working directory of its own. Its children are in its process group."""

    def __init__(
        self, machine: Machine, home: Path, command: Sequence[str], variables: Mapping[str, str]
    ) -> None:
        self.machine = machine
        self.home = home
        self._command = command
        # A sidecar would take the variables of the tests for misspelled options.
        self._variables = {name: text for name, text in variables.items() if not name.startswith("AFT_")}
        self._running: subprocess.Popen[bytes] | None = None
        machine.processes.append(self)
        home.mkdir()

    def configure(self, path: str, settings: object) -> None:
        """Write a file of YAML, of which JSON is a subset."""
        (self.home / path).parent.mkdir(exist_ok=True)
        (self.home / path).write_text(json.dumps(settings))

    def start(self) -> None:
        """Start the program for the first time, or after `kill`."""
        if self._running:
            return
        with (self.home / "output").open("ab") as output:
            self._running = subprocess.Popen(
                [*self.machine.on, *self._command],
                cwd=self.home,
                env=self._variables,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

    def kill(self) -> None:
        if self._running:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self._running.pid, signal.SIGKILL)
            self._running.wait()
            self._running = None

    @property
    def pid(self) -> int | None:
        return self._running and self._running.pid

    def output(self) -> str:
        return (self.home / "output").read_text(errors="replace")

    def check(self) -> None:
        """Fail if the program has exited by itself."""
        status = self._running and self._running.poll()
        assert status is None, f"{self.home.name} has exited with {status}: {self.output()[-2000:]}"


def newest_child(parent: int | None) -> int | None:
    """The id of the live child that a process has started last."""
    found = []
    for path in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError, ValueError):
            state, own_parent, *others = path.read_text().rpartition(")")[2].split()
            if int(own_parent) == parent and state != "Z":
                started_at = int(others[17])
                found.append((started_at, int(path.parent.name)))
    return max(found)[1] if found else None


class Site:
    """Makes machines and processes, and ends the processes when `cleanup` closes."""

    def __init__(self, network: Network, place: Path, cleanup: contextlib.ExitStack) -> None:
        self.place = place
        self.machines: list[Machine] = []
        self._network = network
        self.cleanup = cleanup

    def machine(self, name: str) -> Machine:
        self.machines.append(Machine(self._network, name, len(self.machines) + 1))
        return self.machines[-1]

    def process(
        self, machine: Machine, name: str, *command: str, variables: Mapping[str, str] = os.environ
    ) -> Process:
        """Define a process, without starting it."""
        process = Process(machine, self.place / name, command, variables)
        self.cleanup.callback(process.kill)
        return process

    def check(self) -> None:
        for machine in self.machines:
            for process in machine.processes:
                process.check()
