"""Cloudburst on one machine, on a store that the caller has started or filled."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess

from cloudburst_cluster import PATIENCE_S
from daemon import BINARY


class Deployment:
    """A sidecar, a scheduler and an executor on one machine."""

    def __init__(self, installation, place, ip, other_store=()):
        place.mkdir()
        self.installation, self.place, self.ip = installation, place, ip
        self.store = [*(other_store or ["--storage", "anna", "--anna-routing", ip]), "--ip", ip]
        self.levels = [] if other_store else ["--anna-isolation"]
        self.options = {"scheduler": ["--serve-anna"] if other_store else [], "executor": []}
        own = {"AFT_IPC_DIR": str(place / "ipc"), "CLOUDBURST_SCHEDULER": ip}
        own |= {"STANDIN_SCHEDULER": ip, "STANDIN_ANNA_APART": "1"}
        self.environment = installation.environment(place) | own

    @contextlib.contextmanager
    def running(self, *of_sidecar, **variables):
        """Yields the process of the sidecar, which gets these further options and variables."""
        roles = {
            "scheduler": {"routing_address": self.ip, "policy": "locality"},
            "executor": {"scheduler_ips": [self.ip], "thread_id": 0},
        }
        with contextlib.ExitStack() as cleanup:
            sidecar = [BINARY, "sidecar", *self.store, *self.levels, *of_sidecar]
            started = self._start(cleanup, sidecar, variables, stdout=subprocess.PIPE)
            assert started.stdout.readline().startswith(b"ready")
            for role, settings in roles.items():
                file = self.place / f"{role}.yml"
                file.write_text(json.dumps({"ip": self.ip, "mgmt_ip": None, role: settings}))
                self._start(cleanup, self.installation.command(role, str(file), *self.options[role]))
            self.run(self.installation.command("wait", self.ip, f"{self.ip}:0"))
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
        # The executor's committer is in the same process group.
        cleanup.callback(_kill_group, process)
        return process


def _kill_group(process):
    if process.returncode is None:
        os.killpg(process.pid, signal.SIGKILL)
