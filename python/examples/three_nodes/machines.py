"""Runs `aft cluster` in a temporary directory, so that it stays apart from any other cluster."""

import contextlib
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from typing import Any

AFT = os.environ.get("AFT_BIN") or "aft"


class LocalCluster:
    def __init__(self, directory: str) -> None:
        self._directory = directory

    def run(self, *arguments: str) -> Any:
        """Run a command, and return the state of the cluster after it."""
        command = [AFT, "cluster", "--json", "--dir", self._directory, *arguments]
        ended = subprocess.run(command, stdout=subprocess.PIPE, check=False)
        if ended.returncode != 0:
            raise SystemExit(f"aft cluster {arguments[0]} has failed")
        return json.loads(ended.stdout)


@contextlib.contextmanager
def three_nodes(options: list[str]) -> Iterator[LocalCluster]:
    """Start the built-in Anna server, `aft scheduler`, and three nodes with one executor each."""
    with tempfile.TemporaryDirectory(prefix="aft-") as directory:
        cluster = LocalCluster(directory)
        executors = "--cloudburst", "--python", sys.executable, "--executors", "1"
        try:
            cluster.run("up", "3", "--store", "anna", *executors, "--", "--transport=zeromq", *options)
            yield cluster
        finally:
            cluster.run("down")
