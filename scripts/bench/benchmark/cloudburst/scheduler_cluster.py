"""A cluster whose scheduler is `aft scheduler`. Only its clients run code of Cloudburst."""

from __future__ import annotations

import time

from benchmark.cloudburst.cluster import NODES, Cluster, Variant
from benchmark.cloudburst.machines import Machine, Machines
from benchmark.cloudburst.prepared import Prepared

TRANSPORTS = "call", "zeromq"
_FUNCTIONS = "first", "second"
#: In its first 10 s, a scheduler lets each call read the store's log.
_WARM_UP_S = 11


class SchedulerCluster(Cluster):
    """Each function runs on a node of its own, unless the cluster is spread."""

    def __init__(
        self, machines: Machines, prepared: Prepared, variant: Variant, delay_s: float, is_spread: bool
    ) -> None:
        # Any executor runs any function, so the layout is fixed when the scheduler starts.
        self._is_spread = is_spread
        self._executors: list[str] = []
        self._joined_at = 0.0
        super().__init__(machines, prepared, variant, delay_s)

    def deploy(self) -> None:
        """Register the DAG."""
        super().deploy()
        self._joined_at = time.monotonic()

    def spread(self) -> None:
        """Give each node a second executor, as it has in the other setups."""
        for number, node in enumerate(self._nodes):
            self._start_executor(node, f"executor{number}-1", thread=1)
        self._wait_until(self._have_executors_reported, "the executors")
        self._joined_at = time.monotonic()

    def fill(self) -> None:
        """Store the keys, fill the caches, and wait until the scheduler is in its steady state."""
        super().fill()
        time.sleep(max(0, self._joined_at + _WARM_UP_S - time.monotonic()))

    def _have_executors_reported(self) -> bool:
        lines = self.machines.output("scheduler").splitlines()
        joins = "\n".join(line for line in lines if "scheduler.executor_joined" in line)
        return all(name in joins for name in self._executors)

    def _start_nodes(self) -> list[Machine]:
        nodes = [self.machines.add() for _ in range(NODES)]
        # The adapter runs each call at this level, so the setups do the same work.
        self._start_sidecars(nodes, "--default-isolation=update-atomic")
        self._start_scheduler(nodes)
        for number, node in enumerate(nodes):
            self._start_executor(node, f"executor{number}", thread=0)
        return nodes

    def _start_scheduler(self, nodes: list[Machine]) -> None:
        options = [f"--ip={self._head.ip}", f"--cluster-key={self._cluster_key}"]
        if not self._is_spread:
            pairs = zip(_FUNCTIONS, nodes, strict=True)
            options += [f"--place={function}={node.ip}" for function, node in pairs]
        self._start_daemon(self._head, "scheduler", ["scheduler", *options])

    def _start_executor(self, node: Machine, name: str, thread: int) -> None:
        settings = {"scheduler_ips": [self._head.ip], "thread_id": thread}
        conf = self._configure(node, "executor", name, settings)
        options = [f"--ipc-dir={self._sockets(node)}", f"--transport={self.variant.transport}"]
        command = [self._prepared.python, "-m", "aft_cloudburst._runner", str(conf), *options]
        self.machines.start(node, name, command, self._variables | {"PYTHONPATH": self.variant.adapter})
        self._executors.append(f"{node.ip}:{thread}")
