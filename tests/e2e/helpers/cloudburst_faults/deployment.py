"""Cloudburst on three nodes. Each has one executor, so there is none to spare for a deployment."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from dataclasses import dataclass
from typing import Any

import zmq

from cloudburst_cluster import FILES, PATIENCE_S, ROOT, Installation, messages
from cloudburst_faults.machines import Machine, Process, Site
from cloudburst_faults.stores import Store
from cloudburst_faults.workload import DEPLOYED, REGISTERED, connections_of, functions_of
from daemon import BINARY, until

_NODES = 3
_CREATE_FUNCTION_PORT, _CREATE_DAG_PORT = 5001, 5004
#: A pickle of the function in `tests/cloudburst/programs/ledger.py`.
_FUNCTION = b"cledger\npost\n."
_ADAPTER = sys.executable, "-m", "aft_cloudburst"
_DEPLOY = """
import json, sys
import aft_cloudburst, ledger
from cloudburst.client.client import CloudburstConnection

scheduler, ip, dag, functions, connections = json.loads(sys.argv[1])
connection = CloudburstConnection(scheduler, ip)
functions = dict.fromkeys(functions, ledger.post)
print(aft_cloudburst.deploy(connection, dag, functions, [tuple(pair) for pair in connections]))
"""


@dataclass(frozen=True)
class Node:
    machine: Machine
    sidecar: Process
    #: The process that starts the executor again after each exit.
    supervisor: Process


class Deployment:
    """Use it on the machine `clients`. In cluster mode, that also has the management server."""

    def __init__(self, site: Site, store: Store, schedulers: int, *, is_local: bool) -> None:
        self.store = store
        self.clients = site.machine("clients")
        self._site = site
        self._of_client = Installation().environment(site.place)
        # The executors have the registered function, and nothing of Cloudburst.
        paths = os.pathsep.join([str(ROOT / "python"), str(FILES / "programs")])
        self._of_servers = {**os.environ, "PYTHONPATH": paths}
        self._key = str(site.place / "cluster.pem")
        self._management_ip = None if is_local else self.clients.ip
        self._version = 0
        heads = [site.machine(f"scheduler{number}") for number in range(schedulers)]
        machines = [site.machine(f"node{number}") for number in range(_NODES)]
        self._peers = ",".join(machine.ip for machine in machines)
        self.schedulers = [self._scheduler(machine) for machine in heads]
        self.scheduler_ips = [machine.ip for machine in heads]
        self.nodes = [self._node(machine) for machine in machines]

    def start(self) -> None:
        """Start all processes, and register the chain."""
        subprocess.run([BINARY, "keys", "new", self._key], check=True, capture_output=True)
        if self._management_ip:
            program = str(FILES / "programs/management.py")
            self._site.process(self.clients, "management", sys.executable, program).start()
        for node in self.nodes:
            sidecar = node.sidecar
            sidecar.start()
            until(lambda own=sidecar: own.check() or "\nready" in f"\n{own.output()}", PATIENCE_S)
            node.supervisor.start()
        for scheduler in self.schedulers:
            scheduler.start()
        self.wait_until_ready()
        self._register()

    def wait_until_ready(self) -> None:
        """Wait until each scheduler can place calls on each executor."""
        executors = [f"{node.machine.ip}:0" for node in self.nodes]
        for ip in self.scheduler_ips:
            self._run(self._site.place, *_ADAPTER, "wait", ip, *executors, f"--timeout={PATIENCE_S}")

    def deploy(self) -> None:
        """Deploy the next version of the diamond, at the schedulers in turn."""
        self._version += 1
        folder = self._site.place / f"version{self._version}"
        folder.mkdir()
        source = (FILES / "programs/ledger.py").read_text()
        (folder / "ledger.py").write_text(source.replace("VERSION = 0", f"VERSION = {self._version}"))
        scheduler = self.scheduler_ips[self._version % len(self.scheduler_ips)]
        order = [scheduler, self.clients.ip, DEPLOYED, functions_of(DEPLOYED), connections_of(DEPLOYED)]
        printed = self._run(folder, sys.executable, "-c", _DEPLOY, json.dumps(order))
        assert int(printed) == self._version

    def _register(self) -> None:
        """Only the first scheduler gets the DAG, and only once, because it is stored."""
        body = messages().Value(body=_FUNCTION).SerializeToString()
        for name in functions_of(REGISTERED):
            self._ask(_CREATE_FUNCTION_PORT, messages().Function(name=name, body=body))
        dag = messages().Dag(
            name=REGISTERED,
            functions=[{"name": function} for function in functions_of(REGISTERED)],
            connections=[
                {"source": source, "sink": sink} for source, sink in connections_of(REGISTERED)
            ],
        )
        self._ask(_CREATE_DAG_PORT, dag)

    def _ask(self, port: int, request: Any) -> None:
        # The sockets of a shared context would connect from the namespace in which it was first used.
        with zmq.Context() as context, context.socket(zmq.REQ) as socket:
            socket.linger = 0
            socket.connect(f"tcp://{self.scheduler_ips[0]}:{port}")
            socket.send(request.SerializeToString())
            assert socket.poll(PATIENCE_S * 1000), f"the scheduler does not answer on port {port}"
            reply = messages().GenericResponse.FromString(socket.recv())
        assert reply.success, reply

    def _run(self, folder: os.PathLike[str], *command: str) -> str:
        self._site.check()
        how: Any = {"cwd": folder, "env": self._of_client, "timeout": 2 * PATIENCE_S}
        ended = subprocess.run(command, capture_output=True, text=True, check=False, **how)
        self._site.check()
        assert ended.returncode == 0, ended.stderr
        return str(ended.stdout)

    def _scheduler(self, machine: Machine) -> Process:
        settings = {"routing_address": machine.ip, "policy": "locality"}
        return self._cloudburst(machine, "scheduler", settings, "--cluster-key", self._key)

    def _node(self, machine: Machine) -> Node:
        sockets = "--ipc-dir", str(self._site.place / f"{machine.name}-ipc")
        cluster = "--ip", machine.ip, "--peer", self._peers, "--cluster-key", self._key
        command = BINARY, "sidecar", *self.store.sidecar_options, *cluster, *sockets
        sidecar = self._site.process(machine, f"{machine.name}-sidecar", *command)
        settings = {"scheduler_ips": self.scheduler_ips, "thread_id": 0}
        supervisor = self._cloudburst(machine, "executor", settings, "--restart", *sockets)
        return Node(machine, sidecar, supervisor)

    def _cloudburst(self, machine: Machine, role: str, settings: object, *options: str) -> Process:
        name = machine.name if role == "scheduler" else f"{machine.name}-{role}"
        command = "env", f"AFT_BIN={BINARY}", *_ADAPTER, role, "conf.yml", *options
        process = self._site.process(machine, name, *command, variables=self._of_servers)
        process.configure("conf.yml", {"ip": machine.ip, "mgmt_ip": self._management_ip, role: settings})
        return process
