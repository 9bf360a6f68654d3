"""What each variant of Cloudburst has: two nodes, a scheduler, a store and clients of its own."""

from __future__ import annotations

import abc
import json
import select
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmark.cloudburst.machines import Machine, Machines
from benchmark.cloudburst.prepared import Prepared
from benchmark.cloudburst.stores import POSTGRES, REDIS

CLIENTS = 8
NODES = 2
ALONE, ANNA, COORDINATION_FREE = "alone", "anna", "coordination-free"
UPDATE_ATOMIC = "update-atomic"
#: The setups, with their titles in the manual.
SETUPS = {
    ALONE: "Cloudburst alone",
    REDIS: "`aft` on Redis",
    POSTGRES: "on PostgreSQL",
    ANNA: "on Anna",
    UPDATE_ATOMIC: "on Anna at `update-atomic`",
    COORDINATION_FREE: "on Anna without coordination",
}
#: Cloudburst's own connection, the same with the adapter, and `aft_cloudburst.Client`.
CLIENT_KINDS = "cloudburst", "adapter", "aft"
#: The setups that lose no update.
EXACT = ANNA, UPDATE_ATOMIC, REDIS, POSTGRES

_BENCH = Path(__file__).resolve().parents[2]
#: The programs that need Cloudburst's Python.
PROGRAMS = _BENCH / "in_cloudburst"
_WAIT_MAX_S = 90
#: Cloudburst's clients ask each of four routing threads.
ROUTING_THREADS = 4
_ANNA_PORTS = 6200, *range(6450, 6450 + ROUTING_THREADS)


@dataclass(frozen=True)
class Variant:
    """What a cluster runs. Cloudburst alone uses neither the program nor the adapter."""

    setup: str
    program: str
    #: The folder that holds `aft_cloudburst`.
    adapter: str
    #: Names a variant that is compared with the plain one of its setup.
    label: str = ""
    #: How the executors of `aft scheduler` reach their sidecars.
    transport: str = "call"
    #: Whether the DAG is deployed from a module, instead of being registered.
    is_deployed: bool = False
    #: One of `CLIENT_KINDS`.
    client: str = "cloudburst"
    #: Whether the scheduler stores the calls with a future.
    stores_calls: bool = True

    def __str__(self) -> str:
        return f"{self.setup} ({self.label})" if self.label else self.setup


class Cluster(abc.ABC):
    """A subclass starts all that lies between the clients and the store."""

    def __init__(self, machines: Machines, prepared: Prepared, variant: Variant, delay_s: float) -> None:
        self.machines = machines
        self.variant = variant
        #: The results of all increments of the counter.
        self.counts: list[int] = []
        self._prepared = prepared
        self._head = machines.add()
        self._python(self._head, "management", str(PROGRAMS / "management.py"))
        self._nodes = self._start_nodes(delay_s)
        self._clients = self._start_clients()

    def deploy(self) -> None:
        """Give the scheduler the DAG."""
        # On Cloudburst alone, a DAG that finds only one executor is deleted again, which ends that one.
        self._wait_until(self._have_executors_reported, "the executors")
        self._create_dag()

    @abc.abstractmethod
    def spread(self) -> None:
        """Give each node both functions."""

    def fill(self) -> None:
        """Store the keys, and fill the caches."""
        self.ask("fill", [{}])

    def ask(self, method: str, of_clients: list[dict[str, Any]]) -> list[Any]:
        """Let as many clients as there are sets of arguments run a method at once."""
        orders, reports = self._clients.stdin, self._clients.stdout
        assert orders is not None
        assert reports is not None
        self.machines.check()
        print(json.dumps([method, of_clients]), file=orders, flush=True)
        self._wait_until(lambda: bool(select.select([reports], [], [], 1)[0]), "the clients")
        if not (line := reports.readline()):
            raise RuntimeError(f"the clients have exited:\n{self.machines.output('clients')}")
        answers = json.loads(line)
        for answer in answers:
            if "failure" in answer:
                raise RuntimeError(f"{self.variant}: {answer['failure']}")
        return [answer["result"] for answer in answers]

    @abc.abstractmethod
    def _start_nodes(self, delay_s: float) -> list[Machine]:
        """Start the store, the scheduler and the nodes, and return the nodes."""

    @abc.abstractmethod
    def _have_executors_reported(self) -> bool:
        """Whether the scheduler knows all executors."""

    def _create_dag(self) -> None:
        self.ask("register", [{}])

    def _start_anna(self, delay_s: float) -> str:
        """Returns the address under which the others reach Anna."""
        anna = self.machines.add()
        # Anna announces its public address, so all requests pass the relay. Responses go directly.
        public = self._behind_relay(anna, delay_s, _ANNA_PORTS)
        settings = _anna_settings(anna.ip, public.ip)
        self._start_of_anna(anna, "anna-route", self._prepared.anna_route, settings)
        self._start_of_anna(anna, "anna-kvs", self._prepared.anna_kvs, settings)
        # Anna's Python client loses a put until the routing tier knows a storage node.
        logs = [self.machines.folder("anna-route") / f"log_{n}.txt" for n in range(ROUTING_THREADS)]
        self._wait_until(lambda: all(log.exists() and "join" in log.read_text() for log in logs), "Anna")
        return public.ip

    def _behind_relay(self, store: Machine, delay_s: float, ports: Sequence[int]) -> Machine:
        if not delay_s:
            return store
        public = self.machines.add()
        relay = [sys.executable, str(_BENCH / "benchmark/relay.py"), store.ip, str(delay_s)]
        self.machines.start(public, "relay", [*relay, *map(str, ports)], {})
        return public

    def _start_of_anna(self, machine: Machine, name: str, program: str, settings: object) -> None:
        (self.machines.folder(f"{name}/conf") / "anna-config.yml").write_text(json.dumps(settings))
        self.machines.start(machine, name, [program], {"SERVER_TYPE": "memory"})

    def _configure(self, machine: Machine, role: str, name: str, settings: object) -> Path:
        conf = self.machines.folder(name) / "cloudburst.yml"
        conf.write_text(json.dumps({"ip": machine.ip, "mgmt_ip": self._head.ip, role: settings}))
        return conf

    def _start_clients(self) -> subprocess.Popen[str]:
        machine = self.machines.add()
        program = [self._prepared.python, str(PROGRAMS / "clients.py")]
        command = [*program, self._head.ip, machine.ip, str(CLIENTS), self.variant.client]
        variables = self._prepared.environment(self.variant.adapter)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        return self.machines.start(machine, "clients", command, variables, **pipes)

    def _python(self, machine: Machine, name: str, *arguments: str) -> subprocess.Popen[str]:
        command = [self._prepared.python, *arguments]
        return self.machines.start(machine, name, command, self._prepared.environment())

    def _wait_until(self, is_done: Callable[[], bool], subject: str) -> None:
        end = time.monotonic() + _WAIT_MAX_S
        while not is_done():
            self.machines.check()
            if time.monotonic() > end:
                raise RuntimeError(f"{self.variant}: no response from {subject} in {_WAIT_MAX_S} s")
            time.sleep(0.02)


def _anna_settings(ip: str, public_ip: str) -> dict[str, Any]:
    """One storage node in memory with one thread, without monitoring and management."""
    addresses = {"seed_ip": ip, "public_ip": public_ip, "private_ip": ip, "mgmt_ip": "NULL"}
    return {
        "routing": {"ip": ip, "monitoring": []},
        "server": {"routing": [ip], "monitoring": [], **addresses},
        "ebs": "./",
        "capacities": {"memory-cap": 4, "ebs-cap": 0},
        "threads": {"memory": 1, "ebs": 1, "routing": ROUTING_THREADS},
        "replication": {"memory": 1, "ebs": 0, "minimum": 1, "local": 1},
    }
