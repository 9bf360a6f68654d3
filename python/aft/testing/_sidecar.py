"""A process of the real sidecar, for tests."""

from __future__ import annotations

import os
import select
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from aft._transport.directory import NOT_INSTALLED, find_program
from aft.aio import AsyncClient
from aft.client import Client
from aft.errors import SidecarUnavailable

START_S = 60.0
"""How long the sidecar may take to start, in seconds."""

_LOG_CHARACTERS_MAX = 2000


class MemorySidecar:
    """A process of the real sidecar with a store in memory. `close` or a ``with`` statement ends it.

    It has `client`, `async_client` and `values`, as `FakeAft` does.
    """

    def __init__(
        self, *options: str, program: str | os.PathLike[str] | None = None, store: str | None = None
    ) -> None:
        """Start the sidecar, and wait until it is ready.

        ``options`` are further arguments of ``aft sidecar``. The default of ``program`` is the
        environment variable ``AFT_BIN``, or else ``aft`` in the ``PATH`` or beside the interpreter.
        ``store`` is an address as for `aft.start`, and replaces the store in memory.
        Raises ``SidecarUnavailable`` if the sidecar does not start.
        """
        wanted = os.fspath(program or os.environ.get("AFT_BIN") or "aft")
        found = find_program(wanted)
        if found is None:
            missing = SidecarUnavailable(
                f"the program {wanted!r} is not installed: set AFT_BIN to its path"
            )
            missing.hint = NOT_INSTALLED if wanted == "aft" else "correct the path"
            raise missing
        # Not a directory of pytest: its paths can be too long for a Unix socket.
        self._directory = Path(tempfile.mkdtemp(prefix="aft"))
        self.ipc_dir = self._directory / "ipc"
        """The sidecar's ``--ipc-dir``."""
        self._clients: list[Client[Any] | AsyncClient[Any]] = []
        # An ephemeral sidecar takes no ports for peers. No process list shows the environment.
        storage = ["--storage", "memory"] if store is None else ["--ephemeral", "--create"]
        environment = None if store is None else {**os.environ, "AFT_STORE": store}
        command = [found, "sidecar", *storage, "--admin", "127.0.0.1:0", "--ipc-dir", str(self.ipc_dir)]
        with open(self._directory / "log", "wb") as log:
            self._process = subprocess.Popen(
                [*command, *options], stdout=subprocess.PIPE, stderr=log, env=environment
            )
        try:
            self._wait_until_ready()
        except BaseException:
            self.close()
            raise

    def client(self, **options: Any) -> Client[Any]:
        """Make a client; the options are those of `Client`."""
        client: Client[Any] = Client(self.ipc_dir, **options)
        self._clients.append(client)
        return client

    def async_client(self, **options: Any) -> AsyncClient[Any]:
        """Make an asyncio client; the options are those of `AsyncClient`."""
        client: AsyncClient[Any] = AsyncClient(self.ipc_dir, **options)
        self._clients.append(client)
        return client

    @property
    def values(self) -> dict[str, bytes]:
        """The committed values, by key."""
        with Client(self.ipc_dir) as client:
            return dict(client.items())

    def close(self) -> None:
        """Close the clients, end the sidecar, and remove its directory."""
        while self._clients:
            self._clients.pop()._driver.close()
        # A store in memory has nothing to save, and a drain would wait for open transactions.
        self._process.kill()
        self._process.communicate()
        shutil.rmtree(self._directory, ignore_errors=True)

    def __enter__(self) -> MemorySidecar:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _wait_until_ready(self) -> None:
        output = self._process.stdout
        assert output is not None
        if select.select([output], [], [], START_S)[0] and output.readline().startswith(b"ready"):
            return
        log = (self._directory / "log").read_text(errors="replace")
        raise SidecarUnavailable(f"the sidecar did not start: {log[-_LOG_CHARACTERS_MAX:].strip()}")
