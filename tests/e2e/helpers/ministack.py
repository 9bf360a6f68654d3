"""A test server for DynamoDB and S3 (ministack), which scripts/setup.sh installs.

`AFT_TEST_DYNAMODB=URL` and `AFT_TEST_S3=URL` name servers to use instead.
"""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
import time
import uuid
from collections.abc import Sequence
from pathlib import Path
from typing import ClassVar

from ports import free_port

#: Credentials that the test server accepts.
CREDENTIALS = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"}


def _program() -> str:
    beside = Path(sys.executable).parent / "ministack"
    found = str(beside) if beside.exists() else shutil.which("ministack")
    assert found, "ministack is not installed: scripts/test --all does so, or: pip install ministack"
    return found


class Ministack:
    """The server, with a table or a bucket for this test only.

    The server keeps its data when it is stopped and started again.
    """

    title: ClassVar[str]
    """The service's name in messages."""
    storage: ClassVar[str]
    """The value of --storage, with which the other options begin."""
    option: ClassVar[str]
    """The option for the name of the table or bucket."""
    choice: Sequence[str]
    """The options that accept a store without isolation levels. A test may replace them."""
    used: ClassVar[str]
    """The counter in /status that grows with each write."""
    first_request: ClassVar[bytes]
    """A request to the service that changes nothing."""

    def __init__(self, place: Path) -> None:
        external = os.environ.get(f"AFT_TEST_{self.storage.upper()}")
        self.name = f"aft-{uuid.uuid4().hex}"
        self.place = place
        self.is_ours = not external
        self.process: subprocess.Popen[bytes] | None = None
        if external:
            self.url = external
            return
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.start()

    @property
    def options_without_create(self) -> list[str]:
        """The options of a sidecar on this store, if the store exists."""
        where = [f"--{self.storage}-endpoint", self.url, f"--{self.option}", self.name]
        return ["--storage", self.storage, f"--{self.storage}-region", "us-east-1", *self.choice, *where]

    @property
    def options(self) -> list[str]:
        """The options of a sidecar that may create the store."""
        return [*self.options_without_create, "--create"]

    def start(self) -> None:
        self.place.mkdir(exist_ok=True)
        environment = {
            "BIND_HOST": "127.0.0.1",
            "GATEWAY_PORT": str(self.port),
            "SERVICES": "dynamodb,s3",
            "PERSIST_STATE": "1",
            "STATE_DIR": str(self.place / "state"),
            "S3_PERSIST": "1",
            "S3_DATA_DIR": str(self.place / "s3"),
            "LOG_LEVEL": "WARNING",
            # A killed server leaves a pid file there, which keeps other users from its port.
            "TMPDIR": str(self.place),
        }
        for _ in range(3):
            if self._comes_up({**os.environ, **environment}):
                return
            self.kill()
        raise AssertionError(f"the server does not answer: {(self.place / 'log').read_text()}")

    def _comes_up(self, environment: dict[str, str]) -> bool:
        with (self.place / "log").open("ab") as log:
            self.process = subprocess.Popen([_program()], stdout=log, stderr=log, env=environment)
        deadline = time.monotonic() + 90
        while self.process.poll() is None and time.monotonic() < deadline:
            if self._answers():
                return True
            time.sleep(0.2)
        return False

    def _answers(self) -> bool:
        """The first request loads the service. A busy machine needs longer than a sidecar waits."""
        try:
            with socket.create_connection(("127.0.0.1", self.port), 60) as connection:
                connection.sendall(self.first_request)
                return connection.recv(12, socket.MSG_WAITALL) == b"HTTP/1.1 200"
        except OSError:
            return False

    def stop(self) -> None:
        """Stop the server with SIGTERM, so that it saves its data first."""
        if self.process:
            self.process.send_signal(signal.SIGTERM)
            self.process.wait()
            self.process = None

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()


class DynamoDb(Ministack):
    """The server, as a store in DynamoDB."""

    title = "DynamoDB"
    storage = "dynamodb"
    option = "dynamodb-table"
    choice = ("--dynamodb-isolation=false",)
    used = "dynamodb_write_units"
    first_request = (
        b"POST / HTTP/1.1\r\nHost: 127.0.0.1\r\n"
        b"X-Amz-Target: DynamoDB_20120810.ListTables\r\nContent-Length: 2\r\n\r\n{}"
    )


class S3(Ministack):
    """The server, as a store in S3."""

    title = "S3"
    storage = "s3"
    option = "s3-bucket"
    choice = ("--default-isolation=read-atomic",)
    used = "s3_puts"
    first_request = b"GET / HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"
