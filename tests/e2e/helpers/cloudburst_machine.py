"""Cloudburst on one machine, on a store that the caller has started or filled."""

from __future__ import annotations

import contextlib
import ipaddress
import json
import os
import signal
import subprocess

from cloudburst_cluster import PATIENCE_S
from daemon import BINARY


class Deployment:
    """A sidecar, a scheduler and an executor on one machine. Anna may have the address `ip`."""

    def __init__(self, installation, place, ip, other_store=()):
        place.mkdir()
        self.installation, self.place, self.ip = installation, place, ip
        self.store = [*(other_store or ["--storage", "anna", "--anna-routing", ip]), "--ip", ip]
        self.levels = [] if other_store else ["--anna-isolation"]
        #: The scheduler has Anna's ports, and so needs an address of its own.
        self.scheduler = str(ipaddress.ip_address(ip) + 256)
        self.options = {"scheduler": [], "executor": []}
        self._cluster_key = str(place / "cluster.pem")
        subprocess.run([BINARY, "keys", "new", self._cluster_key], check=True, capture_output=True)
        own = {"AFT_IPC_DIR": str(place / "ipc"), "CLOUDBURST_SCHEDULER": self.scheduler}
        self.environment = installation.environment(place) | own

    @contextlib.contextmanager
    def running(self, *of_sidecar, **variables):
        """Yields the process of the sidecar, which gets these further options and variables."""
        confs = {
            "scheduler": {"ip": self.scheduler},
            "executor": {"ip": self.ip, "executor": {"scheduler_ips": [self.scheduler], "thread_id": 0}},
        }
        key = {"AFT_CLUSTER_KEY": self._cluster_key}
        with contextlib.ExitStack() as cleanup:
            sidecar = [BINARY, "sidecar", *self.store, *self.levels, *of_sidecar]
            started = self._start(cleanup, sidecar, key | variables, stdout=subprocess.PIPE)
            assert started.stdout.readline().startswith(b"ready")
            for role, conf in confs.items():
                file = self.place / f"{role}.yml"
                file.write_text(json.dumps(conf))
                self._start(
                    cleanup, self.installation.command(role, str(file), *self.options[role]), key
                )
            self.run(self.installation.command("wait", self.scheduler, f"{self.ip}:0"))
            yield started

    def run(self, command, given=b""):
        return subprocess.check_output(
            command, input=given, cwd=self.place, env=self.environment, timeout=PATIENCE_S
        )

    def client(self, program):
        (self.place / "client.py").write_text(program.replace("127.0.0.1", self.ip))
        return self.run([self.installation.python, "client.py"])

    def _start(self, cleanup, command, variables=(), **options):
        environment = self.environment | dict(variables)
        process = subprocess.Popen(
            command, cwd=self.place, env=environment, start_new_session=True, **options
        )
        cleanup.enter_context(process)
        # The executor's workers are in the same process group.
        cleanup.callback(_kill_group, process)
        return process


def _kill_group(process):
    if process.returncode is None:
        os.killpg(process.pid, signal.SIGKILL)
