"""Sidecars, `aft scheduler` and its executors. Only the clients run code of Cloudburst."""

from __future__ import annotations

import subprocess
import time
from pathlib import Path

from benchmark.cloudburst import stores
from benchmark.cloudburst.cluster import (
    ANNA,
    COORDINATION_FREE,
    NODES,
    PROGRAMS,
    UPDATE_ATOMIC,
    Cluster,
    Variant,
)
from benchmark.cloudburst.machines import Machine, Machines
from benchmark.cloudburst.prepared import Prepared
from benchmark.cloudburst.stores import POSTGRES

TRANSPORTS = "call", "zeromq"
_FUNCTIONS = "first", "second"
#: The options of the sidecars for each setup on Anna.
_ON_ANNA = {
    ANNA: [],
    UPDATE_ATOMIC: ["--default-isolation=update-atomic"],
    COORDINATION_FREE: ["--anna-isolation=false"],
}
#: In its first 10 s, a scheduler lets each call read the store's log.
_WARM_UP_S = 11


class SchedulerCluster(Cluster):
    """Each function runs on a node of its own, unless the cluster is spread."""

    def __init__(
        self, machines: Machines, prepared: Prepared, variant: Variant, delay_s: float, is_spread: bool
    ) -> None:
        # Any executor runs any function, so the layout is fixed when the scheduler starts.
        self._is_spread = is_spread
        self._cluster_key = machines.place / "cluster.pem"
        self._executors: list[str] = []
        self._joined_at = 0.0
        super().__init__(machines, prepared, variant, delay_s)

    def deploy(self) -> None:
        """Give the scheduler the DAG."""
        super().deploy()
        self._joined_at = time.monotonic()

    def spread(self) -> None:
        """Give each node a second executor, as it has on Cloudburst alone."""
        for number, node in enumerate(self._nodes):
            self._start_executor(node, f"executor{number}-1", thread=1)
        self._wait_until(self._have_executors_reported, "the executors")
        self._joined_at = time.monotonic()

    def fill(self) -> None:
        """Store the keys, fill the caches, and wait until the scheduler is in its steady state."""
        super().fill()
        time.sleep(max(0, self._joined_at + _WARM_UP_S - time.monotonic()))

    def _create_dag(self) -> None:
        if not self.variant.is_deployed:
            super()._create_dag()
            return
        # A process of its own, because the import of the adapter would change the measured clients.
        machine = self.machines.add()
        program = [self._prepared.python, str(PROGRAMS / "deploy.py"), self._head.ip, machine.ip]
        self.machines.run(machine, "deploy", program, self._prepared.environment(self.variant.adapter))

    def _have_executors_reported(self) -> bool:
        lines = self.machines.output("scheduler").splitlines()
        joins = "\n".join(line for line in lines if "scheduler.executor_joined" in line)
        return all(name in joins for name in self._executors)

    def _start_nodes(self, delay_s: float) -> list[Machine]:
        store_options = self._start_store(delay_s)
        nodes = [self.machines.add() for _ in range(NODES)]
        creation = [self.variant.program, "keys", "new", str(self._cluster_key)]
        subprocess.run(creation, capture_output=True, check=True)
        self._start_sidecars(nodes, store_options)
        self._start_scheduler(nodes)
        for number, node in enumerate(nodes):
            self._start_executor(node, f"executor{number}", thread=0)
        return nodes

    def _start_store(self, delay_s: float) -> list[str]:
        """Returns the options of the sidecars."""
        setup = self.variant.setup
        if setup in _ON_ANNA:
            # This Anna has one replica, as it has for Cloudburst alone.
            risk = "--anna-durability=any"
            return [
                "--storage=anna",
                f"--anna-routing={self._start_anna(delay_s)}",
                risk,
                *_ON_ANNA[setup],
            ]
        machine = self.machines.add()
        server = stores.start(setup, self.machines, machine)
        self._wait_until(lambda: "eady to accept" in self.machines.output(setup), setup)
        public = self._behind_relay(machine, delay_s, [server.port])
        creation = ["--create"] if setup == POSTGRES else []
        return [f"--storage={setup}", f"--{setup}-url={server.url.format(public.ip)}", *creation]

    def _start_sidecars(self, nodes: list[Machine], store_options: list[str]) -> None:
        peers = ",".join(node.ip for node in nodes)
        shared = [*store_options, f"--peer={peers}", f"--cluster-key={self._cluster_key}"]
        for number, node in enumerate(nodes):
            own = [f"--ip={node.ip}", f"--ipc-dir={self._sockets(node)}"]
            self._start_daemon(node, f"sidecar{number}", ["sidecar", *own, *shared])

    def _start_scheduler(self, nodes: list[Machine]) -> None:
        options = [f"--ip={self._head.ip}", f"--cluster-key={self._cluster_key}"]
        if not self.variant.stores_calls:
            options.append("--calls-in-memory")
        options += self._further_scheduler_options(nodes)
        self._start_daemon(self._head, "scheduler", ["scheduler", *options])

    def _further_scheduler_options(self, nodes: list[Machine]) -> list[str]:
        pairs = () if self._is_spread else zip(_FUNCTIONS, nodes, strict=True)
        return [f"--place={function}={node.ip}" for function, node in pairs]

    def _start_daemon(self, machine: Machine, name: str, arguments: list[str]) -> None:
        self.machines.start(machine, name, [self.variant.program, *arguments], {})
        self._wait_until(lambda: "\nready" in "\n" + self.machines.output(name), name)

    def _start_executor(self, node: Machine, name: str, thread: int) -> None:
        settings = {"scheduler_ips": [self._head.ip], "thread_id": thread}
        conf = self._configure(node, "executor", name, settings)
        options = [f"--ipc-dir={self._sockets(node)}", f"--transport={self.variant.transport}"]
        command = [self._prepared.python, "-m", "aft_cloudburst", "executor", str(conf), *options]
        variables = self._prepared.environment() | {"PYTHONPATH": self.variant.adapter}
        self.machines.start(node, name, command, variables)
        self._executors.append(f"{node.ip}:{thread}")

    def _sockets(self, node: Machine) -> Path:
        return self.machines.place / node.ip
