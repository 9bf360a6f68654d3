"""The commands of `aft cluster`, on a directory of a test."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path
from typing import Any

from daemon import BINARY, run
from ports import free_offset


class LocalCluster:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.environment = {
            **os.environ,
            "AFT_CLUSTER_DIR": str(directory),
            "AFT_CLUSTER_OFFSET": free_offset(),
            # An option in the user's shell must not reach the nodes.
            "AFT_CONFIG": "/nonexistent",
        }

    def run(self, *command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            command, env=self.environment, capture_output=True, text=True, timeout=300, check=False
        )

    def state(self, *arguments: str) -> dict[str, Any]:
        """Run a command, and return the state of the cluster after it."""
        ended = self.run(BINARY, "cluster", "--json", *arguments)
        assert ended.returncode == 0, ended.stderr
        return dict(json.loads(ended.stdout))

    def nodes(self, *arguments: str) -> list[dict[str, Any]]:
        return list(self.state(*arguments)["nodes"])

    def refusal(self, *arguments: str) -> str:
        ended = self.run(BINARY, "cluster", *arguments)
        assert (ended.returncode != 0, ended.stdout) == (True, "")
        return ended.stderr

    def succeeds(self, node: int, *command: str) -> bool:
        return run(*command, AFT_IPC_DIR=str(self.directory / f"{node}/ipc")).returncode == 0

    def processes(self) -> list[int]:
        """The processes whose command line names the directory, or that work in it."""
        found = []
        for process in Path("/proc").glob("[0-9]*"):
            try:
                command = (process / "cmdline").read_bytes().decode(errors="replace")
                if f"{self.directory}/" in command + str((process / "cwd").readlink()):
                    found.append(int(process.name))
            except OSError:
                continue
        return found


def column(rows: list[dict[str, Any]], name: str) -> list[Any]:
    return [row[name] for row in rows]
