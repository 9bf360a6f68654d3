"""PostgreSQL servers on free ports, in directories of their own."""

from __future__ import annotations

import contextlib
import os
import pwd
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from daemon import until
from ports import free_port


def _other_user() -> dict[str, Any]:
    """PostgreSQL refuses to run as root. Its own user runs it then, or one without rights."""
    if os.getuid() != 0:
        return {}
    ids = {user.pw_name: (user.pw_uid, user.pw_gid) for user in pwd.getpwall()}
    user, group = ids.get("postgres", (65_534, 65_534))
    return {"user": user, "group": group, "extra_groups": []}


class Postgres:
    """A PostgreSQL server with further settings, such as `max_connections=20`."""

    def __init__(self, *settings: str) -> None:
        self.port = free_port()
        self.settings = settings
        self.user = _other_user()
        self.place = Path(tempfile.mkdtemp(prefix="aft-postgres-", dir="/tmp"))
        self.own(self.place)
        self.process: subprocess.Popen[bytes] | None = None
        options = ("--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8", "--no-locale")
        self._run("initdb", *options, "--wal-segsize=1", "--pgdata", str(self.place / "data"))

    def own(self, path: Path) -> None:
        """Give a file or directory to the user that runs the server."""
        if self.user:
            os.chown(path, self.user["user"], self.user["group"])

    def _run(self, *command: str) -> None:
        subprocess.run(command, check=True, capture_output=True, cwd="/", **self.user)

    @property
    def url(self) -> str:
        return self.url_of("postgres")

    def url_of(self, user: str) -> str:
        return f"postgres://{user}@127.0.0.1:{self.port}/postgres"

    def start(self) -> Postgres:
        """Start the server, also after it was killed."""
        settings = ["listen_addresses=127.0.0.1", "unix_socket_directories=", "fsync=off"]
        command = ["postgres", "-D", str(self.place / "data"), "-p", str(self.port)]
        for setting in [*settings, *self.settings]:
            command += ["-c", setting]

        def is_started() -> bool:
            # The processes of a killed server may need a moment to end. Until then, no other can start.
            if self.process is None or self.process.poll() is not None:
                with (self.place / "log").open("ab") as log:
                    self.process = subprocess.Popen(command, stderr=log, cwd="/", **self.user)
            file = self.place / "data" / "postmaster.pid"
            try:
                lines = file.read_text().split()
            except FileNotFoundError:
                # A starting server removes the file of the one that was killed.
                lines = []
            return lines[:1] == [str(self.process.pid)] and lines[-1] == "ready"

        until(is_started, 60)
        return self

    def sql(self, statements: str) -> str:
        """Run statements as the superuser. Rows are lines, with `|` between columns."""
        command = ("psql", "-XAtq", "-v", "ON_ERROR_STOP=1", "-d", self.url, "-c", statements)
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()

    def load(self, statements: str) -> None:
        """Run the statements of a dump."""
        command = ("psql", "-XAtq", "-v", "ON_ERROR_STOP=1", "-d", self.url)
        subprocess.run(command, input=statements, capture_output=True, text=True, check=True)

    def dump(self, *options: str) -> str:
        """The statements that make the schema `aft` and its contents."""
        command = ("pg_dump", "--schema=aft", "--no-owner", *options, self.url)
        dump = subprocess.run(command, capture_output=True, text=True, check=True).stdout
        # These lines have a random word, and older versions of psql do not know them.
        lines = dump.splitlines(keepends=True)
        return "".join(line for line in lines if not line.startswith(("\\restrict", "\\unrestrict")))

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
            self.process = None

    def close(self) -> None:
        self.kill()

        def is_removed() -> bool:
            # The other processes of the server may still write into their directory.
            shutil.rmtree(self.place, ignore_errors=True)
            return not self.place.exists()

        until(is_removed)


@contextlib.contextmanager
def pgbouncer(postgres: Postgres, mode: str = "transaction") -> Iterator[str]:
    """A pooler with one connection to the server. Gives its URL."""
    port, file = free_port(), postgres.place / "pgbouncer.ini"
    file.write_text(
        f"[databases]\npostgres = host=127.0.0.1 port={postgres.port} user=postgres\n[pgbouncer]\n"
        f"listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n"
        f"pool_mode = {mode}\ndefault_pool_size = 1\n"
    )
    postgres.own(file)
    with subprocess.Popen(["pgbouncer", "-q", file], cwd="/", **postgres.user) as process:

        def listens() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        try:
            until(listens)
            yield f"postgres://postgres@127.0.0.1:{port}/postgres"
        finally:
            process.kill()
