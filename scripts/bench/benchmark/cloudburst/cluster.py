"""One variant of Cloudburst on two nodes, with a scheduler, a store and clients of its own."""

from __future__ import annotations

import json
import re
import select
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmark.cloudburst import stores
from benchmark.cloudburst.machines import Machine, Machines
from benchmark.cloudburst.prepared import Prepared
from benchmark.cloudburst.stores import POSTGRES, REDIS

CLIENTS = 8
NODES = 2
ALONE, AFT, ISOLATION = "alone", "aft", "isolation"
SCHEDULER_ANNA, SCHEDULER_REDIS = "scheduler-anna", "scheduler-redis"
#: The setups of a whole run, with their titles in the manual.
SETUPS = {
    ALONE: "Cloudburst alone",
    AFT: "aft",
    ISOLATION: "with `--anna-isolation`",
    REDIS: "on Redis",
    POSTGRES: "on PostgreSQL",
}
#: The setups with `aft scheduler`, each with the setup whose store it has. Only `--only` runs them.
WITH_SCHEDULER = {SCHEDULER_ANNA: ISOLATION, SCHEDULER_REDIS: REDIS}
#: The setups that lose no update.
EXACT = ISOLATION, REDIS, POSTGRES, *WITH_SCHEDULER

_BENCH = Path(__file__).resolve().parents[2]
_WAIT_MAX_S = 90
#: Cloudburst's clients ask each of four routing threads.
_ROUTING_THREADS = 4
_ANNA_PORTS = 6200, *range(6450, 6450 + _ROUTING_THREADS)


@dataclass(frozen=True)
class Variant:
    """What a cluster runs. Cloudburst alone uses neither the program nor the adapter."""

    setup: str
    program: str
    #: The folder that holds `aft_cloudburst`.
    adapter: str
    #: The name from `--compare`.
    label: str = ""
    #: How the executors of `aft scheduler` reach their sidecars.
    transport: str = "call"

    @property
    def store(self) -> str:
        """The setup of a whole run that has the same store."""
        return WITH_SCHEDULER.get(self.setup, self.setup)

    def __str__(self) -> str:
        return f"{self.setup} ({self.label})" if self.label else self.setup


class Cluster:
    """Each node has one executor, so that each function of the DAG gets a node of its own."""

    def __init__(self, machines: Machines, prepared: Prepared, variant: Variant, delay_s: float) -> None:
        self.machines = machines
        self.variant = variant
        #: The results of all increments of the counter.
        self.counts: list[int] = []
        self._prepared = prepared
        self._has_adapter = variant.setup not in (ALONE, *WITH_SCHEDULER)
        self._variables = prepared.environment(*([variant.adapter] if self._has_adapter else []))
        self._cluster_key = machines.place / "cluster.pem"
        self._head = machines.add()
        self._has_front = variant.store in (REDIS, POSTGRES)
        if self._has_front:
            self._anna = self._head.ip
            self._store_options = self._start_other_store(delay_s)
        else:
            self._anna = self._start_anna(delay_s)
            levels = "--anna-isolation" if variant.store == ISOLATION else "--anna-isolation=false"
            # This Anna has one replica, as it has for Cloudburst alone.
            risk = "--anna-durability=any"
            self._store_options = ["--storage=anna", f"--anna-routing={self._anna}", levels, risk]
        self._nodes = self._start_nodes()
        self._clients = self._start_clients()

    def deploy(self) -> None:
        """Register the DAG."""
        # A DAG that finds only one executor is deleted again, which ends that executor.
        self._wait_until(self._have_executors_reported, "the executors")
        self.ask("deploy", [{}])

    def spread(self) -> None:
        """Give each node both functions."""
        for number in range(NODES):
            self._add_other_function(number)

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

    def _add_other_function(self, number: int) -> None:
        """Give a node a second executor with the function that it lacks, as the autoscaler would."""
        node, name = self._nodes[number], f"executor{number}-1"
        lacking = "second" if self._functions_of(f"executor{number}") == ["first"] else "first"
        self._start_role(node, "executor", name, {"scheduler_ips": [self._head.ip], "thread_id": 1})
        self.ask("pin", [{"function": lacking, "ip": node.ip, "thread": 1}])
        self._wait_until(lambda: bool(self._functions_of(name)), name)

    def _functions_of(self, executor: str) -> list[str]:
        log = self.machines.folder(executor) / "log_executor.txt"
        return re.findall(r"Adding function (\w+)", log.read_text()) if log.exists() else []

    def _have_executors_reported(self) -> bool:
        log = self.machines.folder("scheduler") / "log_scheduler.txt"
        reported = (
            re.findall(r"status update from executor (\S+)\n", log.read_text()) if log.exists() else ()
        )
        return len(set(reported)) == NODES

    def _start_anna(self, delay_s: float) -> str:
        """Returns the address under which the others reach Anna."""
        anna = self.machines.add()
        # Anna announces its public address, so all requests pass the relay. Responses go directly.
        public = self._behind_relay(anna, delay_s, _ANNA_PORTS)
        settings = _anna_settings(anna.ip, public.ip)
        self._start_of_anna(anna, "anna-route", self._prepared.anna_route, settings)
        self._start_of_anna(anna, "anna-kvs", self._prepared.anna_kvs, settings)
        # Anna's Python client loses a put until the routing tier knows a storage node.
        logs = [self.machines.folder("anna-route") / f"log_{n}.txt" for n in range(_ROUTING_THREADS)]
        self._wait_until(lambda: all(log.exists() and "join" in log.read_text() for log in logs), "Anna")
        return public.ip

    def _start_other_store(self, delay_s: float) -> list[str]:
        """Returns the options of the sidecars."""
        setup = self.variant.store
        machine = self.machines.add()
        server = stores.start(setup, self.machines, machine)
        self._wait_until(lambda: "eady to accept" in self.machines.output(setup), setup)
        public = self._behind_relay(machine, delay_s, [server.port])
        creation = ["--create"] if setup == POSTGRES else []
        return [f"--storage={setup}", f"--{setup}-url={server.url.format(public.ip)}", *creation]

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

    def _start_nodes(self) -> list[Machine]:
        """Start all that lies between the clients and the store."""
        self._python(self._head, "management", str(_BENCH / "in_cloudburst/management.py"))
        nodes = [self.machines.add() for _ in range(NODES)]
        if self._has_adapter:
            self._start_sidecars([*nodes, self._head] if self._has_front else nodes)
        else:
            nodes = self._start_caches(nodes)
        self._start_cloudburst(nodes)
        return nodes

    def _start_caches(self, nodes: list[Machine]) -> list[Machine]:
        nodes = [self.machines.with_own_requests(node) for node in nodes]
        for number, node in enumerate(nodes):
            user = {"ip": node.ip, "routing": [self._anna]}
            settings = {"threads": {"routing": _ROUTING_THREADS}, "user": user}
            self._start_of_anna(node, f"cache{number}", self._prepared.anna_cache, settings)
        return nodes

    def _start_sidecars(self, machines: list[Machine], *options: str) -> None:
        key = self._cluster_key
        subprocess.run([self.variant.program, "keys", "new", key], capture_output=True, check=True)
        peers = ",".join(machine.ip for machine in machines)
        shared = [*self._store_options, f"--peer={peers}", f"--cluster-key={key}", *options]
        for number, node in enumerate(machines):
            own = [f"--ip={node.ip}", f"--ipc-dir={self._sockets(node)}"]
            self._start_daemon(node, f"sidecar{number}", ["sidecar", *own, *shared])

    def _start_daemon(self, machine: Machine, name: str, arguments: list[str]) -> None:
        self.machines.start(machine, name, [self.variant.program, *arguments], {})
        self._wait_until(lambda: "\nready" in "\n" + self.machines.output(name), name)

    def _sockets(self, node: Machine) -> Path:
        return self.machines.place / node.ip

    def _start_cloudburst(self, nodes: list[Machine]) -> None:
        policy = {"routing_address": self._anna, "policy": "locality"}
        self._start_role(self._head, "scheduler", "scheduler", policy)
        for number, node in enumerate(nodes):
            settings = {"scheduler_ips": [self._head.ip], "thread_id": 0}
            self._start_role(node, "executor", f"executor{number}", settings)

    def _configure(self, machine: Machine, role: str, name: str, settings: object) -> Path:
        conf = self.machines.folder(name) / "cloudburst.yml"
        conf.write_text(json.dumps({"ip": machine.ip, "mgmt_ip": self._head.ip, role: settings}))
        return conf

    def _start_role(self, machine: Machine, role: str, name: str, settings: object) -> None:
        conf = self._configure(machine, role, name, settings)
        with_aft = ["-m", "aft_cloudburst", role, str(conf), f"--ipc-dir={self._sockets(machine)}"]
        with_aft += ["--serve-anna"] if self._has_front and role == "scheduler" else []
        alone = [str(_BENCH / "in_cloudburst/alone.py"), f"cloudburst.server.{role}.server", str(conf)]
        self._python(machine, name, *(with_aft if self._has_adapter else alone))

    def _start_clients(self) -> subprocess.Popen[str]:
        machine = self.machines.add()
        command = [str(_BENCH / "in_cloudburst/clients.py"), self._head.ip, machine.ip, str(CLIENTS)]
        command += ["--adapter"] if self._has_adapter else []
        return self._python(machine, "clients", *command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def _python(
        self, machine: Machine, name: str, *arguments: str, **pipes: int
    ) -> subprocess.Popen[str]:
        command = [self._prepared.python, *arguments]
        return self.machines.start(machine, name, command, self._variables, **pipes)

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
        "threads": {"memory": 1, "ebs": 1, "routing": _ROUTING_THREADS},
        "replication": {"memory": 1, "ebs": 0, "minimum": 1, "local": 1},
    }
