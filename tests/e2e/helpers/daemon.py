"""Runs the daemon under test: the program that AFT_BIN names."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from typing_extensions import Self

BINARY = os.environ.get("AFT_BIN") or str(Path(__file__).parents[3] / "target/debug/aft")


def until(condition: Callable[[], Any], seconds: float = 20.0) -> Any:
    """Wait until a condition holds, and return its value."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, "the condition did not hold in time"
        time.sleep(0.01)
    return result


class Served:
    """A process that reports when it is ready, and that has an admin endpoint.

    `log` is the file for its log. `on` is a command that runs other commands on another machine.
    `program` is the daemon, for tests that need another version.
    """

    def __init__(
        self,
        log: Path,
        command: Sequence[str],
        environment: Mapping[str, str] | None = None,
        on: Sequence[str] = (),
        program: str = BINARY,
    ) -> None:
        self.log = log
        with self.log.open("ab") as file:
            self.process = subprocess.Popen(
                [*on, program, *command, *(() if "--admin" in command else ("--admin", "127.0.0.1:0"))],
                stdout=subprocess.PIPE,
                stderr=file,
                text=True,
                env={**os.environ, **(environment or {})},
            )
        self.ready = ""

    def wait_until_ready(self) -> Self:
        assert self.process.stdout
        self.ready = self.process.stdout.readline()
        assert self.ready.startswith("ready"), self._why_not_ready()
        return self

    def _why_not_ready(self) -> str:
        """A summary of failed tests keeps only the first line, and a log names the cause last."""
        status = self.ready or self.process.wait(20)
        last = self.logged().strip().rpartition("\n")[2]
        return f"not ready ({status}): {last}\n{self.logged()}"

    def logged(self) -> str:
        return self.log.read_text(errors="replace")

    def wait_for_log(self, text: str) -> None:
        """Wait until the log has this text. A thread writes the log, so an answer may come first."""
        until(lambda: text in self.logged())

    @property
    def admin_address(self) -> str:
        match = re.search(r"admin=(\S+)", self.ready)
        assert match
        return match[1]

    def url(self, way: str) -> str:
        """The URL of the port "grpc" or "http", without TLS."""
        match = re.search(rf" {way}=(\S+)", self.ready)
        assert match, self.ready
        return f"{way}://{match[1]}"

    def admin(self, path: str) -> str:
        with urllib.request.urlopen(f"http://{self.admin_address}{path}", timeout=10) as answer:
            return str(answer.read().decode())

    def status(self) -> dict[str, Any]:
        return dict(json.loads(self.admin("/status")))

    def counter(self, name: str) -> float:
        """The sum of a counter over all its labels."""
        lines = self.admin("/metrics").splitlines()
        return sum(float(line.split()[-1]) for line in lines if re.match(rf"{name}[{{ ]", line))

    def readiness(self) -> dict[str, Any]:
        """What /readyz answers, whether the daemon is ready or not."""
        try:
            return dict(json.loads(self.admin("/readyz")))
        except urllib.error.HTTPError as refused:
            return dict(json.loads(refused.read()))

    def rss_bytes(self) -> int:
        text = Path(f"/proc/{self.process.pid}/status").read_text()
        match = re.search(r"VmRSS:\s+(\d+) kB", text)
        assert match
        return int(match[1]) * 1024

    def is_alive(self) -> bool:
        return self.process.poll() is None

    def pause(self) -> None:
        """Stop the process, and wait until it stands still."""
        self.process.send_signal(signal.SIGSTOP)
        os.waitpid(self.process.pid, os.WUNTRACED)

    def resume(self) -> None:
        self.process.send_signal(signal.SIGCONT)

    def terminate(self, seconds: float = 20.0) -> int:
        self.process.terminate()
        return self.process.wait(seconds)

    def kill(self) -> None:
        """Kill the process as `kill -9` does, and wait for its end."""
        if self.is_alive():
            self.process.send_signal(signal.SIGKILL)
        self.process.wait()
        if self.process.stdout:
            self.process.stdout.close()


class Daemon(Served):
    """A sidecar, with its sockets in `ipc` and its store in `data` below a directory.

    Sidecars with different names have different sockets.
    """

    def __init__(
        self,
        place: Path,
        arguments: Sequence[str],
        environment: Mapping[str, str],
        name: str = "",
        data: Path | None = None,
        on: Sequence[str] = (),
        program: str = BINARY,
    ) -> None:
        self.arguments = tuple(arguments)
        self.ipc, self.data = place / (name + "ipc"), data or place / "data"
        given = ["sidecar", "--ipc-dir", str(self.ipc), "--data-dir", str(self.data)]
        super().__init__(place / (name + "log"), [*given, *arguments], environment, on, program)


def run(*arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
    """Run a command that ends by itself."""
    return subprocess.run(
        [BINARY, *arguments],
        capture_output=True,
        text=True,
        timeout=30,
        env={**os.environ, **environment},
        check=False,
    )
