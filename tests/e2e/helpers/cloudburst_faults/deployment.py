"""Cloudburst in local mode on three nodes, where each executor holds all functions."""

from __future__ import annotations

import os
import subprocess
from dataclasses import dataclass
from typing import Any

import zmq

from cloudburst_cluster import PATIENCE_S, Installation, messages
from cloudburst_faults.machines import Machine, Process, Site
from cloudburst_faults.stores import Store
from cloudburst_faults.workload import DAGS, functions_of
from daemon import BINARY, until

_NODES = 3
_CREATE_FUNCTION_PORT, _CREATE_DAG_PORT = 5001, 5004
_DAG_ALREADY_EXISTS = 6
#: A pickle of the function in `tests/cloudburst/programs/ledger.py`.
_FUNCTION = b"cledger\npost\n."


@dataclass(frozen=True)
class Node:
    machine: Machine
    sidecar: Process
    #: The process that starts the executor again after each exit.
    supervisor: Process


class Deployment:
    """Use it on a machine of the site. `adapter` is a folder with another `aft_cloudburst`, if any."""

    def __init__(
        self, site: Site, store: Store, installation: Installation, schedulers: int, adapter: str
    ) -> None:
        self.store = store
        self._site = site
        self._adapter = [installation.python, "-m", "aft_cloudburst"]
        self._variables = installation.environment(site.place)
        if adapter:
            folders = [os.path.abspath(adapter), self._variables["PYTHONPATH"]]
            self._variables["PYTHONPATH"] = os.pathsep.join(folders)
        # Otherwise numpy starts a thread for each processor in each process of the real Cloudburst.
        self._variables["OPENBLAS_NUM_THREADS"] = "1"
        self._key = str(site.place / "cluster.pem")
        fronts = [site.machine(f"scheduler{number}") for number in range(schedulers)]
        machines = [site.machine(f"node{number}") for number in range(_NODES)]
        with_sidecar = [] if store.routing else fronts
        self._peers = ",".join(machine.ip for machine in [*machines, *with_sidecar])
        #: The sidecar of each scheduler that serves Anna's protocol.
        self.front_sidecars = [self._sidecar(machine) for machine in with_sidecar]
        self.schedulers = [self._scheduler(machine) for machine in fronts]
        self.scheduler_ips = [machine.ip for machine in fronts]
        self.nodes = [self._node(machine) for machine in machines]

    def start(self) -> None:
        subprocess.run([BINARY, "keys", "new", self._key], check=True, capture_output=True)
        for sidecar in [*(node.sidecar for node in self.nodes), *self.front_sidecars]:
            sidecar.start()
            until(lambda one=sidecar: one.check() or "\nready" in f"\n{one.output()}", PATIENCE_S)
        for node in self.nodes:
            node.supervisor.start()
        for scheduler in self.schedulers:
            scheduler.start()
        self.wait_until_ready()
        body = messages().Value(body=_FUNCTION).SerializeToString()
        for name in (name for dag in DAGS for name in functions_of(dag)):
            assert self._ask(0, _CREATE_FUNCTION_PORT, messages().Function(name=name, body=body)).success
        for number in range(len(self.schedulers)):
            self.register_dags(number)

    def wait_until_ready(self) -> None:
        """Wait until each scheduler can place calls on each executor."""
        executors = [f"{node.machine.ip}:0" for node in self.nodes]
        for ip in self.scheduler_ips:
            self._site.check()
            command = [*self._adapter, "wait", ip, *executors, "--timeout", str(PATIENCE_S)]
            ended = subprocess.run(
                command, cwd=self._site.place, env=self._variables, capture_output=True, check=False
            )
            self._site.check()
            assert ended.returncode == 0, ended.stderr.decode()

    def register_dags(self, scheduler: int) -> None:
        for name, links in DAGS.items():
            dag = messages().Dag(
                name=name,
                functions=[{"name": function} for function in functions_of(name)],
                connections=[{"source": name + source, "sink": name + sink} for source, sink in links],
            )

            def is_registered(dag: Any = dag) -> bool:
                reply = self._ask(scheduler, _CREATE_DAG_PORT, dag)
                return bool(reply.success or reply.error == _DAG_ALREADY_EXISTS)

            until(is_registered, PATIENCE_S)

    def _ask(self, scheduler: int, port: int, request: Any) -> Any:
        # The sockets of a shared context would connect from the namespace in which it was first used.
        with zmq.Context() as context, context.socket(zmq.REQ) as socket:
            socket.linger = 0
            socket.connect(f"tcp://{self.scheduler_ips[scheduler]}:{port}")
            socket.send(request.SerializeToString())
            assert socket.poll(PATIENCE_S * 1000), f"scheduler{scheduler} does not answer on port {port}"
            return messages().GenericResponse.FromString(socket.recv())

    def _scheduler(self, machine: Machine) -> Process:
        settings = {"routing_address": self.store.routing or machine.ip, "policy": "locality"}
        front = [] if self.store.routing else ["--serve-anna", *self._sockets(machine)]
        return self._cloudburst(machine, "scheduler", settings, "--pin-everywhere", *front)

    def _node(self, machine: Machine) -> Node:
        sidecar = self._sidecar(machine)
        settings = {"scheduler_ips": self.scheduler_ips, "thread_id": 0}
        supervisor = self._cloudburst(
            machine, "executor", settings, "--restart", *self._sockets(machine)
        )
        return Node(machine, sidecar, supervisor)

    def _sidecar(self, machine: Machine) -> Process:
        cluster = ("--ip", machine.ip, "--peer", self._peers, "--cluster-key", self._key)
        options = (*self.store.sidecar_options, *cluster, *self._sockets(machine))
        return self._site.process(machine, f"{machine.name}-sidecar", BINARY, "sidecar", *options)

    def _sockets(self, machine: Machine) -> tuple[str, str]:
        return "--ipc-dir", str(self._site.place / f"{machine.name}-ipc")

    def _cloudburst(self, machine: Machine, role: str, settings: object, *options: str) -> Process:
        name = machine.name if role == "scheduler" else f"{machine.name}-{role}"
        variables = {**self._variables, "STANDIN_SCHEDULER": machine.ip}
        command = (*self._adapter, role, "conf.yml", *options)
        process = self._site.process(machine, name, *command, variables=variables)
        process.configure("conf.yml", {"ip": machine.ip, "mgmt_ip": None, role: settings})
        return process
