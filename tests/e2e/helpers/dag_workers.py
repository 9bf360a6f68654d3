"""Runs `python -m aft.dag.worker`."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

SECRET = "the secret of the tests"
EXAMPLES = Path(__file__).parents[3] / "python/examples/dags"


def environment(ipc: Path) -> dict[str, str]:
    """The environment of a process that runs functions beside a sidecar."""
    path = [str(Path(__file__).parent), str(EXAMPLES), *filter(None, [os.environ.get("PYTHONPATH")])]
    own = {"AFT_IPC_DIR": str(ipc), "AFT_DAG_SECRET": SECRET, "PYTHONPATH": os.pathsep.join(path)}
    platforms = {"DASK_DISTRIBUTED__COMM__TIMEOUTS__CONNECT": "240s", "RAY_USAGE_STATS_ENABLED": "0"}
    return {**os.environ, **own, **platforms}


class Worker:
    """A worker on a free port."""

    def __init__(self, module: str, ipc: Path) -> None:
        options = ["--listen", "127.0.0.1:0", "--ipc-dir", str(ipc)]
        self.process = subprocess.Popen(
            [sys.executable, "-m", "aft.dag.worker", module, *options],
            env=environment(Path("/nowhere")),
            stdout=subprocess.PIPE,
            text=True,
        )
        self._url = ""

    @property
    def url(self) -> str:
        """Waits until the worker is ready."""
        if not self._url:
            assert self.process.stdout
            self._url = self.process.stdout.readline().split()[1].removeprefix("url=")
        return self._url

    def __enter__(self) -> Worker:
        return self

    def __exit__(self, *_: object) -> None:
        with self.process:
            self.process.kill()
