"""Cloudburst's own scheduler and executors in cluster mode, on two nodes with sidecars."""

from __future__ import annotations

import json
import os
import subprocess

from cloudburst_cluster import FILES, PATIENCE_S
from daemon import BINARY, until

#: Each DAG of `own_client.py` takes one executor on each node. The last one is left for single calls.
_PINNED = 4
#: Cloudburst insists on /requests, so each process gets a root directory with its machine's folder.
_OWN_REQUESTS = """
set -e; root=$1 requests=$2; shift 2
mount -t tmpfs root "$root"
mkdir "$root/.host" "$root/requests"
mount --rbind / "$root/.host"
mount --bind "$requests" "$root/requests"
for entry in /*; do [ "$entry" = /requests ] || ln -s "/.host$entry" "$root$entry"; done
exec chroot "$root" env -C "$PWD" "$@"
"""


class OwnExecutors:
    """The scheduler of `aft-support` needs a sidecar, whereas that of `master` talks to Anna.

    With `has_gateway`, the scheduler sends its clients to `aft scheduler --anna-only` in place of Anna.
    """

    def __init__(self, site, store, installation, *, scheduler_has_sidecar, has_gateway=False):
        self._site = site
        self._store = store
        self._python = installation.python
        self._variables = {**os.environ, "PYTHONPATH": installation.path, "OPENBLAS_NUM_THREADS": "1"}
        self._front, self._client = site.machine("scheduler"), site.machine("client")
        self.nodes = [site.machine(f"node{number}") for number in range(2)]
        self._with_sidecar = [*self.nodes, *[self._front] * scheduler_has_sidecar]
        self._gateway = site.machine("gateway") if has_gateway else None
        self._key = str(site.place / "cluster.pem")
        (site.place / "root").mkdir()

    def start(self):
        subprocess.run([BINARY, "keys", "new", self._key], check=True, capture_output=True)
        if self._gateway:
            options = "--anna-only", "--ip", self._gateway.ip, "--cluster-key", self._key
            self._start(self._gateway, "gateway", BINARY, "scheduler", *options)
        self._start_sidecars()
        self._start(self._client, "management", self._python, str(FILES / "programs/management.py"))
        routing = self._gateway.ip if self._gateway else self._store.routing
        settings = {"routing_address": routing, "policy": "locality"}
        scheduler = self._start_cloudburst(self._front, "scheduler", "scheduler", settings)
        # A DAG can choose only between CPUs and GPUs, so the executors of the second node pass for GPUs.
        for node, kind in zip(self.nodes, ("CPU", "GPU"), strict=True):
            for thread in range(_PINNED):
                self._start_executor(node, thread, kind)
        self._scheduler_log = scheduler.home / "log_scheduler.txt"
        self._wait_for_executors(range(_PINNED))

    def add_free_executors(self):
        """Start an executor on each node for single calls. An earlier one could have got a pin."""
        for node in self.nodes:
            self._start_executor(node, _PINNED, "CPU")
        self._wait_for_executors([_PINNED])

    def run(self, *arguments):
        """Run `own_client.py`, and return what it has printed. No process may exit meanwhile."""
        program = [self._python, FILES / "programs/own_client.py", self._front.ip, self._client.ip]
        ended = subprocess.run(
            [*self._client.on, *program, *arguments],
            cwd=self._site.place,
            env=self._variables,
            capture_output=True,
            text=True,
            check=False,
        )
        self._site.check()
        assert ended.returncode == 0, ended.stderr[-3000:]
        return json.loads(ended.stdout.splitlines()[-1])

    def _start_sidecars(self):
        dialled = ("--scheduler", self._gateway.ip) if self._gateway else ()
        peers = ",".join(machine.ip for machine in self._with_sidecar)
        for machine in self._with_sidecar:
            options = (*self._store.sidecar_options, "--ip", machine.ip, "--peer", peers)
            command = (BINARY, "sidecar", *options, *dialled, "--cluster-key", self._key)
            sidecar = self._start(machine, f"{machine.name}-sidecar", *command)
            until(lambda own=sidecar: own.check() or "\nready" in f"\n{own.output()}", PATIENCE_S)

    def _start_executor(self, node, thread, kind):
        settings = {"scheduler_ips": [self._front.ip], "thread_id": thread}
        self._start_cloudburst(node, f"{node.name}-{thread}", "executor", settings, EXECUTOR_TYPE=kind)

    def _wait_for_executors(self, threads):
        names = [f"{node.ip}:{thread}" for node in self.nodes for thread in threads]

        def have_reported():
            self._site.check()
            log = self._scheduler_log.read_text() if self._scheduler_log.exists() else ""
            return all(name in log for name in names)

        until(have_reported, PATIENCE_S)

    def _start_cloudburst(self, machine, name, role, settings, **variables):
        command = (
            self._python,
            str(FILES / "programs/run_server.py"),
            f"cloudburst.server.{role}.server",
        )
        process = self._define(machine, name, command, variables)
        configuration = {"ip": machine.ip, "mgmt_ip": self._client.ip, role: settings}
        process.configure("conf/cloudburst-config.yml", configuration)
        process.start()
        return process

    def _start(self, machine, name, *command):
        process = self._define(machine, name, command, {})
        process.start()
        return process

    def _define(self, machine, name, command, variables):
        requests = self._site.place / f"{machine.name}-ipc"
        requests.mkdir(mode=0o770, exist_ok=True)
        folders = (str(self._site.place / "root"), str(requests))
        confined = ("unshare", "--mount", "sh", "-c", _OWN_REQUESTS, "sh", *folders, *command)
        variables = {**self._variables, **variables}
        return self._site.process(machine, f"{name}-home", *confined, variables=variables)
