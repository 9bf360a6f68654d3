"""The kinds of faults. Each one is a context manager that repairs its damage at the end of its block."""

from __future__ import annotations

import contextlib
import os
import random
import signal
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from typing import NamedTuple

from cloudburst_faults.deployment import Deployment
from cloudburst_faults.machines import Machine, Process, newest_child

#: A fault gives the name of what it has hit, or nothing if that process was not running.
Injection = AbstractContextManager[str]


class Victims:
    """The processes and machines from which one fault takes its target."""

    def __init__(self, deployment: Deployment, chance: random.Random) -> None:
        self.node, *peers = chance.sample(deployment.nodes, len(deployment.nodes))
        self.peers = [peer.machine for peer in peers]
        self.scheduler_number = chance.randrange(len(deployment.schedulers))
        self.scheduler = deployment.schedulers[self.scheduler_number]
        self.store = deployment.store.machines
        self.durable_server = deployment.store.durable

    def executor(self) -> int | None:
        return newest_child(self.node.supervisor.pid)

    def worker(self) -> int | None:
        return newest_child(self.executor())


def _signal(pid: int | None, number: signal.Signals) -> bool:
    with contextlib.suppress(ProcessLookupError):
        if pid:
            os.kill(pid, number)
            return True
    return False


@contextlib.contextmanager
def _paused(machine: Machine, pid: int | None) -> Iterator[str]:
    try:
        yield machine.name if _signal(pid, signal.SIGSTOP) else ""
    finally:
        _signal(pid, signal.SIGCONT)


@contextlib.contextmanager
def _crashed(machine: Machine, pid: int | None) -> Iterator[str]:
    """Kill an executor or its worker. Each has a parent that starts it again."""
    yield machine.name if _signal(pid, signal.SIGKILL) else ""


@contextlib.contextmanager
def _killed(process: Process) -> Iterator[str]:
    process.check()
    process.kill()
    yield process.machine.name
    process.start()


@contextlib.contextmanager
def _rebooted(machine: Machine) -> Iterator[str]:
    if not machine.is_on:
        yield ""
        return
    machine.power_off()
    try:
        yield machine.name
    finally:
        machine.power_on()
    for process in machine.processes:
        process.start()


@contextlib.contextmanager
def _cut(machine: Machine, *others: Machine) -> Iterator[str]:
    with contextlib.ExitStack() as cuts:
        for other in others:
            cuts.enter_context(machine.cut_from(other))
        yield f"{machine.name} from {', '.join(other.name for other in others)}"


class Kind(NamedTuple):
    name: str
    inject: Callable[[Victims], Injection]
    #: The range of its duration. Most ranges include the 2 s after which an order counts as lost.
    seconds: tuple[float, float] = (1, 9)
    is_crash: bool = False
    kills_scheduler: bool = False
    #: Whether it is only for the stores that keep their data when they are killed.
    needs_durable_store: bool = False


_BRIEF = (0, 3)
#: Long enough for another scheduler to take over the stored calls.
_BEYOND_TAKEOVER = (13, 17)
#: Of two faults, the earlier one in this list begins first, because the later may remove its target.
KINDS = [
    Kind("cut-node-node", lambda at: _cut(at.node.machine, at.peers[0])),
    Kind("cut-node-store", lambda at: _cut(at.node.machine, *at.store)),
    # The node still gets calls, for long enough that only its cache could tell it of other commits.
    Kind("cut-node-data", lambda at: _cut(at.node.machine, *at.store, *at.peers), (11, 14)),
    Kind("cut-node-scheduler", lambda at: _cut(at.node.machine, at.scheduler.machine)),
    Kind("cut-node-all", lambda at: _cut(at.node.machine, at.scheduler.machine, *at.store, *at.peers)),
    # The scheduler reaches the store only through the nodes.
    Kind("cut-scheduler-nodes", lambda at: _cut(at.scheduler.machine, at.node.machine, *at.peers)),
    Kind("pause-sidecar", lambda at: _paused(at.node.machine, at.node.sidecar.pid)),
    Kind("pause-executor", lambda at: _paused(at.node.machine, at.executor())),
    Kind("pause-worker", lambda at: _paused(at.node.machine, at.worker())),
    Kind("pause-scheduler", lambda at: _paused(at.scheduler.machine, at.scheduler.pid)),
    Kind(
        "stall-scheduler", lambda at: _paused(at.scheduler.machine, at.scheduler.pid), _BEYOND_TAKEOVER
    ),
    Kind("kill-sidecar", lambda at: _killed(at.node.sidecar), (0, 5)),
    Kind("kill-store", lambda at: _killed(at.durable_server), (0, 5), needs_durable_store=True),
    Kind("kill-worker", lambda at: _crashed(at.node.machine, at.worker()), _BRIEF, is_crash=True),
    Kind("kill-executor", lambda at: _crashed(at.node.machine, at.executor()), _BRIEF, is_crash=True),
    Kind("kill-scheduler", lambda at: _killed(at.scheduler), _BRIEF, kills_scheduler=True),
    Kind("reboot-node", lambda at: _rebooted(at.node.machine), (0, 8)),
    Kind("reboot-scheduler", lambda at: _rebooted(at.scheduler.machine), _BRIEF, kills_scheduler=True),
    Kind(
        "lose-scheduler",
        lambda at: _rebooted(at.scheduler.machine),
        _BEYOND_TAKEOVER,
        kills_scheduler=True,
    ),
]


def rounds(kinds: Sequence[Kind], at_once: int, chance: random.Random) -> Iterator[list[Kind]]:
    """Give the faults of one round after the other. Each kind comes once before any comes again."""
    while True:
        shuffled = chance.sample(kinds, len(kinds))
        for first in range(0, len(shuffled), at_once):
            yield sorted(shuffled[first : first + at_once], key=KINDS.index)
