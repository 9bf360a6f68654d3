"""Cloudburst without aft: its own scheduler, executors and caches on Anna."""

from __future__ import annotations

import re

from benchmark.cloudburst.cluster import NODES, PROGRAMS, ROUTING_THREADS, Cluster
from benchmark.cloudburst.machines import Machine


class AloneCluster(Cluster):
    """Each node has one executor, so that each function of the DAG gets a node of its own."""

    def spread(self) -> None:
        """Give each node a second executor with the function that it lacks, as the autoscaler would."""
        for number, node in enumerate(self._nodes):
            name = f"executor{number}-1"
            lacking = "second" if self._functions_of(f"executor{number}") == ["first"] else "first"
            self._start_executor(node, name, thread=1)
            self.ask("pin", [{"function": lacking, "ip": node.ip, "thread": 1}])
            self._wait_for_pin(name)

    def _wait_for_pin(self, executor: str) -> None:
        self._wait_until(lambda: bool(self._functions_of(executor)), executor)

    def _functions_of(self, executor: str) -> list[str]:
        return re.findall(r"Adding function (\w+)", self._log_of(executor, "executor"))

    def _have_executors_reported(self) -> bool:
        log = self._log_of("scheduler", "scheduler")
        return len(set(re.findall(r"status update from executor (\S+)\n", log))) == NODES

    def _log_of(self, name: str, role: str) -> str:
        log = self.machines.folder(name) / f"log_{role}.txt"
        return log.read_text() if log.exists() else ""

    def _start_nodes(self, delay_s: float) -> list[Machine]:
        anna = self._start_anna(delay_s)
        nodes = [self.machines.with_own_requests(self.machines.add()) for _ in range(NODES)]
        for number, node in enumerate(nodes):
            user = {"ip": node.ip, "routing": [anna]}
            settings = {"threads": {"routing": ROUTING_THREADS}, "user": user}
            self._start_of_anna(node, f"cache{number}", self._prepared.anna_cache, settings)
        policy = {"routing_address": anna, "policy": "locality"}
        self._start_role(self._head, "scheduler", "scheduler", policy)
        for number, node in enumerate(nodes):
            self._start_executor(node, f"executor{number}", thread=0)
        return nodes

    def _start_executor(self, node: Machine, name: str, thread: int) -> None:
        self._start_role(node, "executor", name, {"scheduler_ips": [self._head.ip], "thread_id": thread})

    def _start_role(self, machine: Machine, role: str, name: str, settings: object) -> None:
        conf = self._configure(machine, role, name, settings)
        module = f"cloudburst.server.{role}.server"
        self._python(machine, name, str(PROGRAMS / "alone.py"), module, str(conf))
