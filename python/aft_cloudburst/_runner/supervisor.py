"""Starts an executor again when it exits, as the start script of Cloudburst's images does."""

import mmap
import os
import signal
import sys
import time
from typing import List

from . import log
from .processes import FINAL, INTERRUPTED, Mark, describe_signal_or_status, die_with

#: The pause after a crash, which may repeat itself at once.
_AFTER_CRASH_S = 1.0
#: The places of the flags in the shared memory.
_HAS_SERVED, _HAS_DEPARTED = 0, 1


class Supervision:
    """What the executors tell their supervisor. Without a supervisor, nothing reads it."""

    def __init__(self) -> None:
        self._flags = mmap.mmap(-1, 2)
        #: The descriptor of the executor's `Mark`, which its workers need, too.
        self.marks: List[int] = []

    def note_serving(self) -> None:
        """Take note that an executor has worked, so that its options and its machine are right."""
        self._flags[_HAS_SERVED] = True

    def note_departure(self) -> None:
        """Take note that the management server has removed the executor."""
        self._flags[_HAS_DEPARTED] = True

    def is_final(self, code: int) -> bool:
        """Whether the executor has departed, or its first start has failed."""
        return bool(self._flags[_HAS_DEPARTED] or (code == FINAL and not self._flags[_HAS_SERVED]))


def supervise() -> Supervision:
    """Return in a child process, and in a new one whenever that has exited. The parent never returns.

    Call this before any socket or thread exists.
    """
    supervisor = os.getpid()
    supervision = Supervision()
    # A shell sends this signal to its jobs when its terminal closes.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        while True:
            mark = Mark()
            child = _fork()
            if not child:
                die_with(supervisor)
                supervision.marks = [mark.descriptor]
                return supervision
            mark.hand_over()
            _await_end(child, mark, supervision)
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)


def _await_end(child: int, mark: Mark, supervision: Supervision) -> None:
    """Return when the next executor may start."""
    code = _wait_for(child)
    mark.kill_all()
    if supervision.is_final(code):
        sys.exit(FINAL)
    supervision.note_serving()
    log.say(f"the executor {describe_signal_or_status(code)}, and starts again")
    if code:
        time.sleep(_AFTER_CRASH_S)


def _fork() -> int:
    while True:
        try:
            return os.fork()
        except OSError as error:
            # A function may have used up the machine's memory or processes.
            log.say(f"the executor cannot start yet: {error}")
            time.sleep(_AFTER_CRASH_S)


def _wait_for(child: int) -> int:
    """Give a child's exit code. The first process of a container must also reap orphans."""
    while True:
        ended, status = os.wait()
        if ended == child:
            return -os.WTERMSIG(status) if os.WIFSIGNALED(status) else os.WEXITSTATUS(status)
