"""What a row measures with: the program, a directory, and servers that end with the row."""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import tempfile
import threading
from collections.abc import Callable
from multiprocessing.sharedctypes import Synchronized
from pathlib import Path
from urllib.parse import urlsplit

import aft

from benchmark import servers
from benchmark.relay import pass_on
from benchmark.timing import FORK, Effort

ROOT = Path(__file__).resolve().parents[3]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target")


class Rig(contextlib.ExitStack):
    """The servers of one row."""

    def __init__(self, program: str, effort: Effort) -> None:
        super().__init__()
        self.program = program
        self.effort = effort
        self.place = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="aft-bench-")))
        self.sidecars: list[subprocess.Popen[bytes]] = []

    def sidecar(self, *options: str) -> aft.Client:
        """Start a sidecar. Its client also works in the processes of a crowd."""
        directory = self.place / f"ipc{len(self.sidecars)}"
        self.sidecars.append(self.enter_context(servers.sidecar(self.program, directory, *options)))
        return self.enter_context(aft.Client(directory, deadline=60))

    def redis(self) -> str:
        """Start a Redis that keeps its data in memory. Returns its URL."""
        return self.enter_context(servers.redis(self.place))

    def on_redis(self, url: str, *options: str) -> aft.Client:
        """Start a sidecar on a Redis."""
        return self.sidecar("--storage=redis", f"--redis-url={url}", *options)

    def nodes(self, url: str, count: int) -> list[aft.Client]:
        """Start a cluster on a Redis, and wait until transactions can move between its nodes."""
        addresses = [f"127.0.0.{2 + number}" for number in range(count)]
        offset, key, clients = 12_000 + os.getpid() % 1000 * 10, self.place / "cluster.pem", []
        shared = [f"--port-offset={offset}"]
        if subprocess.run([self.program, "keys", "new", key], capture_output=True).returncode == 0:
            shared.append(f"--cluster-key={key}")
        else:
            # AFT_BIN may name an earlier release.
            print("    the program makes no cluster key, so the nodes use the plain ports", flush=True)
        for own in addresses:
            peers = ",".join(f"{other}:{offset}" for other in addresses if other != own)
            clients.append(self.on_redis(url, f"--ip={own}", f"--peer={peers}", *shared))

        def visit_all(id: str) -> aft.Uncommitted[None]:  # noqa: A002
            with clients[0].step(id=id, name="first") as txn:
                txn.put("visited", b"")
            for client in clients[1:]:
                with client.step(txn.token, name="next") as txn:
                    txn.get("visited")
            return aft.Uncommitted(None, txn.token)

        clients[0].run_dag(visit_all)
        return clients

    def serve(self, listener: socket.socket, handle: Callable[[socket.socket], None]) -> None:
        """Let another process handle each connection in a thread."""

        def accept() -> None:
            while True:
                threading.Thread(target=handle, args=listener.accept()[:1], daemon=True).start()

        with listener:
            process = FORK.Process(target=accept, daemon=True)
            process.start()
        self.callback(process.join)
        self.callback(process.kill)

    def delayed(self, url: str, delay_s: float, requests: Synchronized[int] | None = None) -> str:
        """Give the URL of a relay to a server. Each request waits in the relay, which counts it."""

        def relay(client: socket.socket) -> None:
            pass_on(client, ("127.0.0.1", urlsplit(url).port or 0), delay_s, requests)

        listener = socket.create_server(("127.0.0.1", 0))
        port = listener.getsockname()[1]
        self.serve(listener, relay)
        return url.replace(f":{urlsplit(url).port}", f":{port}")
