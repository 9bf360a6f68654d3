"""Starts an executor again when it exits, as the start script of Cloudburst's images does."""

import contextlib
import ctypes
import glob
import mmap
import os
import random
import signal
import sys
import time
from typing import Optional

#: Cloudburst's status for an executor that must stay down. Much other code exits with it, too.
_FINAL = 1
#: The pause after a crash, which may repeat itself at once.
_AFTER_CRASH_S = 1.0
#: How often, and with which pause, the supervisor looks for the children of a dead executor.
_SEARCHES_MAX, _SEARCH_S = 100, 0.02
_PR_SET_PDEATHSIG = 1
#: The places of the flags in the shared memory.
_HAS_SERVED, _HAS_DEPARTED = 0, 1


class Supervision:
    """What the executors tell their supervisor. Without a supervisor, nothing reads it."""

    def __init__(self) -> None:
        self._flags = mmap.mmap(-1, 2)
        #: A file descriptor that each fork inherits, and by which the supervisor finds these processes.
        self.mark: Optional[int] = None

    def note_serving(self) -> None:
        """Take note that an executor has its ports, so that its options and its machine are right."""
        self._flags[_HAS_SERVED] = True

    def note_departure(self) -> None:
        """Take note that the management server has removed the executor."""
        self._flags[_HAS_DEPARTED] = True

    def drop_mark(self) -> None:
        """Let this process outlive its executor."""
        if self.mark is not None:
            os.close(self.mark)

    def is_final(self, status: int) -> bool:
        """Whether the executor has departed, or its first start has failed."""
        has_failed = os.WIFEXITED(status) and os.WEXITSTATUS(status) == _FINAL
        return bool(self._flags[_HAS_DEPARTED] or (has_failed and not self._flags[_HAS_SERVED]))


def supervise() -> Supervision:
    """Return in a child process, and in a new one whenever that has exited. The parent never returns.

    Call this when Cloudburst is imported, so that a restart is quick, but before any socket exists.
    """
    supervisor = os.getpid()
    supervision = Supervision()
    # A shell sends this signal to its jobs when its terminal closes.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    while True:
        supervision.mark = mark = _new_mark()
        child = _fork()
        if not child:
            _die_with(supervisor)
            _reseed()
            return supervision
        status = _wait_for(child)
        _kill_marked(mark)
        os.close(mark)
        if supervision.is_final(status):
            sys.exit(_FINAL)
        _say(f"the executor {_describe(status)}, and starts again")
        if status:
            time.sleep(_AFTER_CRASH_S)


def _new_mark() -> int:
    mark, other_end = os.pipe()
    os.close(other_end)
    return mark


def _fork() -> int:
    while True:
        try:
            return os.fork()
        except OSError as error:
            # A function may have used up the machine's memory or processes.
            _say(f"the executor cannot start yet: {error}")
            time.sleep(_AFTER_CRASH_S)


def _wait_for(child: int) -> int:
    """Give a child's status. The first process of a container must also reap orphaned committers."""
    while True:
        ended, status = os.wait()
        if ended == child:
            return status


def _kill_marked(mark: int) -> None:
    """Kill the forks that an executor has left behind. One that C code has made still has the ports."""
    own = f"/proc/{os.readlink('/proc/self')}/fd/{mark}"
    pipe = os.readlink(own)
    for _ in range(_SEARCHES_MAX):
        marked = [path for path in glob.glob(f"/proc/[0-9]*/fd/{mark}") if _target_of(path) == pipe]
        if marked == [own]:
            return
        for path in set(marked) - {own}:
            with contextlib.suppress(OSError):
                os.kill(int(path.split("/")[2]), signal.SIGKILL)
        time.sleep(_SEARCH_S)


def _target_of(link: str) -> str:
    try:
        return os.readlink(link)
    except OSError:
        return ""


def _say(line: str) -> None:
    # The terminal may have closed, or the disk may be full. A buffer would pass the line to each child.
    with contextlib.suppress(OSError):
        os.write(2, f"{line}\n".encode())


def _die_with(supervisor: int) -> None:
    """Let the kernel kill this process when the supervisor ends, so that none keeps the ports."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
    if os.getppid() != supervisor:
        sys.exit(_FINAL)


def _reseed() -> None:
    """Each child would otherwise draw the same random numbers as the one before it."""
    random.seed()
    if "numpy.random" in sys.modules:
        sys.modules["numpy.random"].seed()


def _describe(status: int) -> str:
    if os.WIFSIGNALED(status):
        return f"was ended by the signal {os.WTERMSIG(status)}"
    return f"has exited with the status {os.WEXITSTATUS(status)}"
