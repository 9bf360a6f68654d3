"""The real daemon, if it is built: ``AFT_BIN``, or in ../target."""

from __future__ import annotations

import os
import signal
import subprocess
from pathlib import Path

import aft

REPOSITORY = Path(__file__).parents[2]
CANDIDATES = (
    os.environ.get("AFT_BIN", ""),
    str(REPOSITORY / "target/release/aft"),
    str(REPOSITORY / "target/debug/aft"),
)
BINARY = next((path for path in CANDIDATES if path and os.access(path, os.X_OK)), None)

WAYS = ("call", "grpc", "http", "token")
"""The ways that can do everything. "token" is gRPC with a token, whose ids the sidecar keeps apart."""

TOKEN = "0123456789abcdef"


class Sidecar:
    """A daemon for one test."""

    def __init__(self, ipc_dir: Path, *options: str) -> None:
        assert BINARY is not None
        command = [BINARY, "sidecar", "--ipc-dir", str(ipc_dir), "--admin", "127.0.0.1:0", *options]
        self.process = subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
        )
        assert self.process.stdout is not None
        self.ready = self.process.stdout.readline()
        assert self.ready.startswith("ready")
        #: What a client needs to reach this sidecar.
        self.url = f"unix://{ipc_dir}"
        self.credentials: aft.Credentials | None = None

    @classmethod
    def over(cls, way: str, ipc_dir: Path) -> Sidecar:
        """Start a sidecar whose `url` takes one of `WAYS`."""
        options = ["--storage=memory"]
        scheme = "grpc" if way == "token" else way
        if scheme in {"grpc", "http"}:
            options.append(f"--{scheme}=127.0.0.1:0")
        if way == "token":
            (ipc_dir / "tokens").write_text(f"[[token]]\nname = 'tests'\ntoken = '{TOKEN}'")
            options.append(f"--tokens={ipc_dir / 'tokens'}")
        sidecar = cls(ipc_dir, *options)
        if scheme in {"grpc", "http"}:
            sidecar.url = f"{scheme}://{sidecar.ready.split(f' {scheme}=')[1].split()[0]}"
        if way == "token":
            sidecar.credentials = aft.Credentials(token=TOKEN)
        return sidecar

    def end(self, how: signal.Signals = signal.SIGTERM) -> None:
        self.process.send_signal(how)
        self.process.wait(30)
        assert self.process.stdout is not None
        self.process.stdout.close()
