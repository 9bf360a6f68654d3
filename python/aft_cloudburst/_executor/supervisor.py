"""Starts an executor again when it exits, as the start script of Cloudburst's images does."""

import ctypes
import os
import random
import signal
import sys
import time

#: Cloudburst's status for an executor that must stay down.
_FINAL = 1
#: The pause after a crash, which may repeat itself at once.
_AFTER_CRASH_S = 1.0
_PR_SET_PDEATHSIG = 1


def supervise() -> None:
    """Return in a child process, and in a new one whenever that has exited. The parent never returns.

    Call this when Cloudburst is imported, so that a restart is quick, but before any socket exists.
    """
    supervisor = os.getpid()
    while True:
        child = os.fork()
        if not child:
            _die_with(supervisor)
            _reseed()
            return
        status = _wait_for(child)
        if os.WIFEXITED(status) and os.WEXITSTATUS(status) == _FINAL:
            sys.exit(_FINAL)
        sys.stderr.write(f"the executor {_describe(status)}, and starts again\n")
        sys.stderr.flush()
        if status:
            time.sleep(_AFTER_CRASH_S)


def _wait_for(child: int) -> int:
    """Give a child's status. The first process of a container must also reap orphaned committers."""
    while True:
        ended, status = os.wait()
        if ended == child:
            return status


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
