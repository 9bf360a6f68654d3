"""A program that starts the processes of a cluster, and removes all traces of them when its parent ends.

The parent cannot clean up after SIGKILL, so this process does it, in a session of its own. Its arguments
are the parent's process id and a plan in JSON, which ``_cluster.py`` writes. It prints one line when all
processes have been started, and one when a process fails. It needs only the standard library, and so
starts quickly.
"""

import contextlib
import ctypes
import glob
import json
import os
import select
import shutil
import signal
import subprocess
import sys
import tempfile
from typing import Any, Dict, Iterator, List, Optional

#: The line that says that all processes run. Any other line names a failure.
STARTED = "started"

_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36
#: A fork of the parent keeps our standard input open, so only polling notices each end of the parent.
_POLL_S = 0.1
_READ_BYTES_MAX = 1 << 16
_TAIL_BYTES_MAX = 4096
#: The path of a Unix socket has at most 107 bytes, and the sidecar's names need much of that.
_TEMPORARY_PATH_BYTES_MAX = 48


class _Released(Exception):
    """The parent needs the cluster no longer."""


class _Process:
    """A process of the cluster. What it prints goes to our standard error, where pytest captures it."""

    def __init__(self, step: Dict[str, Any]) -> None:
        self.name: str = step["name"]
        self._tail = b""
        self._popen = subprocess.Popen(
            step["command"],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            # Nobody else would end it if this process is killed, too.
            preexec_fn=lambda: _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL),
        )
        self.is_ready = step["awaits"] == "nothing"
        self._awaits_exit = step["awaits"] == "exit"
        self.has_output = True

    def fileno(self) -> int:
        assert self._popen.stdout is not None
        return self._popen.stdout.fileno()

    def relay(self) -> None:
        """Pass on what the process has printed."""
        output = os.read(self.fileno(), _READ_BYTES_MAX)
        self.has_output = bool(output)
        self._tail = (self._tail + output)[-_TAIL_BYTES_MAX:]
        if self.is_ready:
            with contextlib.suppress(OSError):
                os.write(sys.stderr.fileno(), output)
        elif self._awaits_exit:
            self.is_ready = not output and self._popen.wait() == 0
        else:
            self.is_ready = b"\nready" in b"\n" + self._tail

    def failure(self) -> Optional[str]:
        """Say in one line why the process has ended, if it should not have."""
        if self.has_output or (self._awaits_exit and self.is_ready):
            return None
        status = self._popen.wait()
        lines = self._tail.decode(errors="replace").strip().splitlines()
        # After a wrong option, the usage follows the cause.
        errors = [line for line in lines if line.startswith("error")]
        cause = (errors or lines or ["it has printed nothing"])[-1]
        return f"{self.name} has exited with the status {status}: {cause}"


class _Keeper:
    def __init__(self, parent: int) -> None:
        self._parent = parent
        self._processes: List[_Process] = []
        self._is_released = False

    def release(self) -> None:
        self._is_released = True

    def start(self, step: Dict[str, Any]) -> None:
        """Start a process, and wait for it. Raises ``OSError`` if it fails."""
        try:
            process = _Process(step)
        except OSError as error:
            raise ChildProcessError(f"cannot run {step['command'][0]}: {error.strerror}") from None
        self._processes.append(process)
        while not process.is_ready:
            self.watch()

    def watch(self) -> None:
        """Wait briefly for output. Raises ``_Released``, or ``OSError`` if a process has failed."""
        readable, _, _ = select.select([sys.stdin, *self._processes], [], [], _POLL_S)
        for process in list(self._processes):
            if process in readable:
                process.relay()
            if not process.has_output:
                self._processes.remove(process)
            failure = process.failure()
            if failure:
                raise ChildProcessError(failure)
        if self._is_released or sys.stdin in readable or os.getppid() != self._parent:
            raise _Released


def _prctl(option: int, value: int) -> None:
    ctypes.CDLL(None).prctl(option, ctypes.c_ulong(value))


def _children() -> Iterator[int]:
    for path in glob.glob("/proc/[0-9]*/stat"):
        with contextlib.suppress(OSError, IndexError), open(path, "rb") as file:
            # The parent's id is the second field after the name, which may have spaces.
            if int(file.read().rpartition(b")")[2].split()[1]) == os.getpid():
                yield int(path.split("/")[2])


def _kill_descendants() -> None:
    """Kill generation after generation. A subreaper inherits the children of each dead descendant."""
    children = list(_children())
    while children:
        for pid in children:
            os.kill(pid, signal.SIGKILL)
        for pid in children:
            os.waitpid(pid, 0)
        children = list(_children())


def _make_directory() -> str:
    usual = tempfile.gettempdir()
    is_short = len(os.fsencode(usual)) <= _TEMPORARY_PATH_BYTES_MAX
    return tempfile.mkdtemp(prefix="aft-test-", dir=usual if is_short else "/tmp")


def _tell(line: str) -> None:
    with contextlib.suppress(BrokenPipeError):
        os.write(sys.stdout.fileno(), f"{line}\n".encode(errors="replace"))


def _keep(keeper: _Keeper, plan: Dict[str, Any], cleanup: contextlib.ExitStack) -> None:
    directory = _make_directory()
    cleanup.callback(shutil.rmtree, directory, ignore_errors=True)
    cleanup.callback(_kill_descendants)
    os.chdir(directory)
    # An executor unpacks the source of a release there, and is killed before it can remove that.
    os.environ["TMPDIR"] = directory
    for name, document in plan["files"].items():
        with open(name, "w") as file:
            json.dump(document, file)
    for step in plan["steps"]:
        keeper.start(step)
    _tell(STARTED)
    while True:
        keeper.watch()


def main(parent: str, plan: str) -> None:
    """Keep a cluster until the parent writes to our standard input, or ends."""
    _prctl(_PR_SET_CHILD_SUBREAPER, 1)
    keeper = _Keeper(int(parent))
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        # An exception from a handler could interrupt the cleanup.
        signal.signal(number, lambda *_: keeper.release())
    with contextlib.suppress(_Released), contextlib.ExitStack() as cleanup:
        try:
            _keep(keeper, json.loads(plan), cleanup)
        except OSError as error:
            _tell(str(error))


if __name__ == "__main__":
    main(*sys.argv[1:])
