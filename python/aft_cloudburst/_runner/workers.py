"""Starts the workers of an executor, and clears up after each one."""

import contextlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from typing import Dict, List

from . import forks, log, reply_sockets
from .options import Options
from .processes import INTERRUPTED, Mark, describe_signal_or_status
from .worker import Assignment

#: The sidecar may notice the end of a worker this much earlier than its parent does.
_ENDING_S = 0.1
_AFTER_FAILURE_S = 1.0
_NUMBER_MAX = 0xFFFF
#: Waits in the background for the end of its input, and then removes all paths with two prefixes.
_CLEANER = 'exec 3<&0; (read _ <&3; sleep 0.1; rm -rf -- "${1:?}"* "${2:?}"*) &'


class Workers:
    """Create this before any function has run, which may change the environment or the directory."""

    def __init__(self, options: Options, marks: List[int]) -> None:
        self._options = options
        self._marks = marks
        self._path = [os.path.abspath(entry) for entry in sys.path]
        self._python_path = os.environ.get("PYTHONPATH")
        # The worker must find this package before it can read its assignment.
        self._environment = {**os.environ, "PYTHONPATH": os.pathsep.join(self._path)}
        self._working_directory = os.getcwd()
        self._directory_prefix = os.path.join(_temporary(), f"aft-cloudburst-{options.executor:016x}-")
        self._number = 0
        #: For the source of each worker, the sign that its process has ended.
        self._ends: Dict[bytes, threading.Event] = {}

    def start(self, source_id: bytes) -> None:
        """Start a worker, unless the source has one. It dies with this thread, so use the main one."""
        if source_id in self._ends and not self._ends[source_id].wait(_ENDING_S):
            return
        self._ends = {source: end for source, end in self._ends.items() if not end.is_set()}
        if not self._number:
            self._start_cleaner()
        self._number = self._number % _NUMBER_MAX + 1
        try:
            self._spawn(source_id)
        except OSError as error:
            # A function may have used up the machine's memory or processes. The sidecar asks again.
            log.say(f"the executor cannot start a worker: {error}")
            time.sleep(_AFTER_FAILURE_S)

    def _spawn(self, source_id: bytes) -> None:
        mark = Mark()
        assignment = Assignment(
            options=self._options,
            parent=os.getpid(),
            number=self._number,
            source_id=source_id.hex(),
            source_directory=self._directory_prefix + os.urandom(4).hex(),
            path=self._path,
            python_path=self._python_path,
            marks=[*self._marks, mark.descriptor],
        )
        try:
            process = subprocess.Popen(
                [sys.executable, "-m", __package__, json.dumps(assignment)],
                stdin=subprocess.DEVNULL,
                cwd=self._working_directory if os.path.isdir(self._working_directory) else None,
                env=self._environment,
                pass_fds=assignment.marks,
            )
        finally:
            mark.hand_over()
        end = self._ends[source_id] = threading.Event()
        arguments = process, assignment, mark, end
        threading.Thread(target=_clear_up, args=arguments, name="aft worker", daemon=True).start()

    def _start_cleaner(self) -> None:
        """Leave a shell that removes the workers' files, since a killed executor cannot do that."""
        prefixes = self._directory_prefix, reply_sockets.prefix_of_executor(self._options)
        # An image without a shell loses its files with its container.
        with contextlib.suppress(OSError):
            reading, writing = os.pipe()
            forks.keep_from_children([writing])
            with open(reading) as end_of_executor:
                subprocess.call(
                    ["/bin/sh", "-c", _CLEANER, "aft-cloudburst-cleaner", *prefixes],
                    stdin=end_of_executor,
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.DEVNULL,
                    cwd="/",
                    env={"PATH": self._environment.get("PATH", "") + os.pathsep + os.defpath},
                    start_new_session=True,
                )


def _temporary() -> str:
    try:
        return os.path.abspath(tempfile.gettempdir())
    except FileNotFoundError:
        # Registered functions need no directory, and a worker reports its failure to the deployment.
        return "/tmp"


def _clear_up(
    process: "subprocess.Popen[bytes]", assignment: Assignment, mark: Mark, end: threading.Event
) -> None:
    code = process.wait()
    end.set()
    if code not in (0, INTERRUPTED):
        log.say(
            f"the worker of the source {assignment.source_id[:12]} {describe_signal_or_status(code)}"
        )
    mark.kill_all()
    reply_sockets.remove(reply_sockets.prefix_of_process(assignment.options, assignment.number))
    shutil.rmtree(assignment.source_directory, ignore_errors=True)
