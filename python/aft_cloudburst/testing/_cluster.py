"""Describes the processes of a test's cluster, and waits until they can run calls."""

import contextlib
import json
import os
import secrets
import select
import subprocess
import sys
import time
from typing import Any, Dict, List, Sequence

from .._client import channel, errors, messages
from .._client.client import Client
from .._commands.scheduler import CannotStart, find_binary
from . import _keeper

#: A start takes less than a second, unless the machine is very busy.
_START_S = 60.0
_STOP_S = 30.0
#: The start waits in turn for the scheduler to have all executors, and for a report of a failure.
_ASK_S = 0.5
_LISTEN_S = 0.01
_HTTP_PORT = 5080
_EXECUTORS_MAX = 64
_KEY_FILE = "cluster.pem"
#: The options of a real cluster in the user's shell would lead our processes to its store or its peers.
_FOREIGN_VARIABLES = "AFT_", "ADAPTER_", "OTEL_"


class Cluster:
    """A sidecar with a store in memory, a scheduler and executors, on a loopback address of their own.

    ``close`` or a ``with`` statement ends these processes and removes their files, and so does the end
    of the calling process, even by SIGKILL.
    """

    def __init__(
        self,
        *,
        executors: int = 2,
        scheduler_options: Sequence[str] = (),
        executor_options: Sequence[str] = (),
    ) -> None:
        """Start the cluster, and wait until each executor can take calls. Raises ``CannotStart``.

        The options are further arguments of ``aft scheduler``, and of ``python -m aft_cloudburst
        executor``. The binary is ``$AFT_BIN``, or else the ``aft`` beside this Python or on ``PATH``.
        """
        if not 0 < executors <= _EXECUTORS_MAX:
            raise ValueError(f"executors must be from 1 to {_EXECUTORS_MAX}, and not {executors}")
        if isinstance(scheduler_options, str) or isinstance(executor_options, str):
            raise TypeError("the options must be a list of words, such as ['--deadline', '5']")
        if not sys.platform.startswith("linux"):
            raise CannotStart(f"a cluster needs Linux, and this system is {sys.platform}")
        #: The scheduler's IP address, for a client.
        self.scheduler = _random_loopback_address()
        #: The URL for calls over HTTP.
        self.http = f"http://{self.scheduler}:{_HTTP_PORT}"
        plan = _plan(self.scheduler, executors, scheduler_options, executor_options)
        self._keeper = subprocess.Popen(
            [sys.executable, "-I", "-S", _keeper.__file__, str(os.getpid()), json.dumps(plan)],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=_environment(),
            # Ctrl-C and a signal for the test's process group must not reach it.
            start_new_session=True,
        )
        try:
            self._await_executors(executors)
        except BaseException:
            self.close()
            raise

    def client(self, **options: Any) -> Client:
        """Make a client of this cluster, with the options of ``aft_cloudburst.Client``."""
        return Client(self.scheduler, **options)

    def close(self) -> None:
        """End all processes, including those that functions have started, and remove their files."""
        if self._keeper.returncode is None:
            failure, _ = self._keeper.communicate(b"\n", _STOP_S)
            # A process that has failed during the test explains why its calls have timed out.
            sys.stderr.write(failure.decode(errors="replace"))

    def __enter__(self) -> "Cluster":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _await_executors(self, count: int) -> None:
        deadline = time.monotonic() + _START_S
        command = messages.Command()
        command.wait.names.extend(f"{self.scheduler}:{thread}" for thread in range(count))
        is_started = self._hear(_START_S)
        while is_started and time.monotonic() < deadline:
            with contextlib.suppress(errors.Error):
                channel.run_at(self.scheduler, command, _ASK_S)
                return
            self._hear(_LISTEN_S)
        raise CannotStart(f"the test's cluster is not ready after {_START_S:g} s")

    def _hear(self, timeout_s: float) -> bool:
        """Tell whether the keeper has started all processes. Raises if it reports a failure."""
        output = self._keeper.stdout
        assert output is not None
        # Unlike `select`, this takes a descriptor of any number.
        poller = select.poll()
        poller.register(output, select.POLLIN)
        if not poller.poll(timeout_s * 1000):
            return False
        line = output.readline().decode().strip() or "its keeper process has ended"
        if line != _keeper.STARTED:
            raise CannotStart(f"cannot start the test's cluster: {line}")
        return True


def _random_loopback_address() -> str:
    """Choose among 16 million addresses, because the ports are fixed. Other programs use 127.0.x.x."""
    # A test may have seeded `random`, and so would all of its parallel runs.
    return ".".join(["127", *(str(1 + secrets.randbelow(254)) for _ in range(3))])


def _plan(
    ip: str, executors: int, scheduler_options: Sequence[str], executor_options: Sequence[str]
) -> Dict[str, Any]:
    """List the files and processes for the keeper. Relative paths are in its temporary directory."""
    binary = find_binary()
    binary = os.path.abspath(binary) if os.sep in binary else binary
    common = ["--ip", ip, "--cluster-key", _KEY_FILE]
    scheduler = [binary, "scheduler", *common, "--http", f"{ip}:{_HTTP_PORT}", *scheduler_options]
    sidecar = [binary, "sidecar", *common, "--storage", "memory", "--ipc-dir", "ipc"]
    steps = [
        _step("aft keys", [binary, "keys", "new", _KEY_FILE], awaits="exit"),
        _step("the scheduler", scheduler, awaits="ready"),
        _step("the sidecar", [*sidecar, "--admin", f"{ip}:0"], awaits="ready"),
    ]
    files = {}
    for thread in range(executors):
        name = f"executor-{thread}.json"
        files[name] = {"ip": ip, "executor": {"thread_id": thread, "scheduler_ips": [ip]}}
        executor = [sys.executable, "-u", "-m", "aft_cloudburst", "executor", name, "--restart"]
        executor += ["--ipc-dir", "ipc", *executor_options]
        steps.append(_step("an executor", executor, awaits="nothing"))
    return {"files": files, "steps": steps}


def _step(name: str, command: List[str], awaits: str) -> Dict[str, Any]:
    return {"name": name, "command": command, "awaits": awaits}


def _environment() -> Dict[str, str]:
    kept = {name: text for name, text in os.environ.items() if not name.startswith(_FOREIGN_VARIABLES)}
    # The executors import what the test can import, although they have another working directory.
    kept["PYTHONPATH"] = os.pathsep.join(map(os.path.abspath, sys.path))
    kept["AFT_LOG"] = os.environ.get("AFT_LOG") or "warn"
    # Such an executor runs all functions if there is no other kind.
    kept["EXECUTOR_TYPE"] = "GPU"
    return kept
