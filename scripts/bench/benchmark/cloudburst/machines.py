"""Machines for one cluster: network namespaces on a bridge, without a way out.

Cloudburst listens on fixed ports of all interfaces, and runs any code that reaches it.
The namespaces have no names, so they vanish with their processes, even if the benchmark is killed.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

_DIES_WITH_PARENT = "setpriv", "--pdeathsig", "KILL"


@dataclass(frozen=True)
class Machine:
    """An address, and the command that runs other commands behind it."""

    ip: str
    enter: tuple[str, ...]


class Machines(contextlib.ExitStack):
    """The machines of one cluster, and the processes on them. Each process has a folder in ``place``."""

    def __init__(self, place: Path) -> None:
        super().__init__()
        self.place = place
        self._processes: dict[str, subprocess.Popen[str]] = {}
        self._count = 0
        self._hub = _enter(self._namespace())
        _ip(self._hub, "link add hub up type bridge")

    def add(self) -> Machine:
        """Connect a further machine."""
        self._count += 1
        holder = self._namespace()
        machine = Machine(f"10.231.8.{self._count}", _enter(holder))
        cable = f"link add cable{self._count} up master hub type veth peer name eth0 netns {holder}"
        _ip(self._hub, cable)
        _ip(machine.enter, f"addr add {machine.ip}/24 dev eth0", "link set eth0 up", "link set lo up")
        return machine

    def with_own_requests(self, machine: Machine) -> Machine:
        """Give a machine a `/requests` of its own, which is fixed in Cloudburst's cache.

        Its root directory has links to everything else, so that the real one does not change.
        """
        root = self.place / f"root-{machine.ip}"
        for name in ("host", "requests"):
            (root / name).mkdir(parents=True)
        for name in set(os.listdir("/")) - {"host", "requests"}:
            (root / name).symlink_to(f"host/{name}")
        script = 'mount --rbind / "$0/host" && exec chroot "$0" env --chdir="$PWD" "$@"'
        private = "unshare", "--mount", "--propagation=private", "sh", "-c", script, str(root)
        return Machine(machine.ip, (*machine.enter, *private))

    def folder(self, name: str) -> Path:
        """The working directory of a process."""
        (self.place / name).mkdir(parents=True, exist_ok=True)
        return self.place / name

    def start(
        self, machine: Machine, name: str, command: list[str], variables: dict[str, str], **pipes: Any
    ) -> subprocess.Popen[str]:
        """Start a process. What it prints goes to its folder, unless ``pipes`` take it."""
        # Options of aft in the caller's environment would change what is measured.
        inherited = {key: value for key, value in os.environ.items() if not key.startswith("AFT_")}
        with (self.folder(name) / "output").open("w") as output:
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output} | pipes
            self._processes[name] = self._run(
                [*machine.enter, *command], cwd=self.folder(name), env=inherited | variables, **streams
            )
        return self._processes[name]

    def run(self, machine: Machine, name: str, command: list[str], variables: dict[str, str]) -> None:
        """Run a process to its end, and raise an error if it fails."""
        if self.start(machine, name, command, variables).wait():
            self.check()
        del self._processes[name]

    def stop(self, name: str) -> None:
        """Kill a process."""
        process = self._processes.pop(name)
        process.kill()
        process.wait()

    def output(self, name: str) -> str:
        """What a process has printed."""
        return (self.place / name / "output").read_text(errors="replace")

    def check(self) -> None:
        """Raise an error if a process has exited."""
        for name, process in self._processes.items():
            if process.poll() is not None:
                printed = self.output(name)[-2000:]
                raise RuntimeError(f"{name} has exited with status {process.returncode}:\n{printed}")

    def processor_s(self) -> dict[str, float]:
        """The processor time of each process so far, with that of its descendants."""
        return {name: _processor_s(process.pid) for name, process in self._processes.items()}

    def pid_of(self, name: str) -> int:
        """The id of a running process."""
        return self._processes[name].pid

    def _namespace(self) -> int:
        """Start a process that keeps a new namespace alive, and return its id."""
        command = ["unshare", "--net", "sh", "-c", "echo; exec sleep infinity"]
        holder = self._run(command, stdout=subprocess.PIPE)
        # Until this line, the process is in the caller's network, which must not be changed.
        if holder.stdout is None or not holder.stdout.readline():
            raise RuntimeError("cannot create a network namespace")
        return holder.pid

    def _run(self, command: list[str], **options: Any) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            [*_DIES_WITH_PARENT, *command], text=True, start_new_session=True, **options
        )
        self.enter_context(process)
        self.callback(process.kill)
        return process


def _enter(pid: int) -> tuple[str, ...]:
    return "nsenter", f"--net=/proc/{pid}/ns/net"


def _ip(enter: tuple[str, ...], *commands: str) -> None:
    subprocess.run([*enter, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def _processor_s(pid: int) -> float:
    """Add up a process and its descendants, such as an executor's workers."""
    total = 0.0
    # A process or a thread may exit meanwhile.
    with contextlib.suppress(OSError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(OSError):
                total += int((thread / "schedstat").read_text().split()[0]) / 1e9
                total += sum(
                    _processor_s(int(child)) for child in (thread / "children").read_text().split()
                )
    return total
