"""Redis servers on free ports, in directories of their own."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

from daemon import until
from ports import free_port

SLOTS = 16_384


class Redis:
    """A Redis server. With `sentinel`, it is a sentinel that watches a master.

    Unless the options name `--appendonly`, the server has an append-only file without syncs, which a
    sidecar accepts. As after a power failure, that file is gone at each start, and `dump.rdb` is left.
    """

    def __init__(self, place: Path, *options: str, sentinel: bool = False) -> None:
        self.port = free_port()
        self.place = place / f"redis-{self.port}"
        self.place.mkdir()
        self.options = [*options, *(["--sentinel"] if sentinel else ["--save", ""])]
        # A sentinel writes its findings into its configuration file.
        self.file = self.place / "redis.conf"
        self.file.write_text("")
        self.password = ""
        self.process: subprocess.Popen[bytes] | None = None

    @property
    def url(self) -> str:
        return f"redis://127.0.0.1:{self.port}"

    def start(self, *, plain: bool = True) -> Redis:
        """Start the server, also after it was killed."""
        port = ["--port", str(self.port)] if plain else ["--port", "0", "--tls-port", str(self.port)]
        where = [*port, "--bind", "127.0.0.1", "--dir", str(self.place)]
        arguments: Sequence[str] = [str(self.file), *where, *self._new_file(), *self.options]
        self.process = subprocess.Popen(
            ["redis-server", *arguments], stdout=(self.place / "log").open("ab")
        )
        if plain:
            until(lambda: self.cli("PING") == "PONG")
        else:
            until(lambda: "Ready to accept" in (self.place / "log").read_text())
        return self

    def _new_file(self) -> Sequence[str]:
        """Begin the append-only file anew, and return the options for it."""
        if "--appendonly" in self.options or "--sentinel" in self.options:
            return ()
        shutil.rmtree(self.place / "appendonlydir", ignore_errors=True)
        file, snapshot = self.place / "appendonly.aof", self.place / "dump.rdb"
        file.unlink(missing_ok=True)
        # Such a server ignores the snapshot, but its file may begin with one.
        if snapshot.exists():
            shutil.copy(snapshot, file)
        return "--appendonly", "yes", "--appendfsync", "no"

    def start_cluster(self) -> Redis:
        """Start the server as the only master of a cluster."""
        self.options += ["--cluster-enabled", "yes", "--cluster-port", str(free_port())]
        self.start().cli("CLUSTER", "ADDSLOTS", *map(str, range(SLOTS)))
        until(lambda: "cluster_state:ok" in self.cli("CLUSTER", "INFO"), 60)
        return self

    def cli(self, *arguments: str) -> str:
        command = ["redis-cli", "-p", str(self.port), *arguments]
        if self.password:
            command[3:3] = ["--no-auth-warning", "-a", self.password]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        return done.stdout.strip()

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
            self.process = None
