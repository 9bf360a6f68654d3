"""Ends the executor's processes, whatever threads and forks their functions have left."""

import atexit
import contextlib
import ctypes
import glob
import os
import signal
import sys
import threading
import time
import traceback
from typing import TYPE_CHECKING, Callable

from . import log, reply_sockets
from .transport import CannotServe

if TYPE_CHECKING:
    from typing import NoReturn

#: Cloudburst's status for an executor that must stay down. Much other code exits with it, too.
FINAL = 1
INTERRUPTED = 128 + signal.SIGINT

_PR_SET_PDEATHSIG = 1
#: For how long the handlers of ``atexit`` may run.
_EXIT_S = 2.0
#: How often, and with which pause, the forks of an ended process are looked for.
_SEARCHES_MAX, _SEARCH_S = 100, 0.02


def run_and_exit(work: Callable[[], None], reply_prefix: str) -> "NoReturn":
    """Do the work of a process, and end it with a fitting status."""
    status = FINAL
    try:
        work()
        status = 0
    except CannotServe as error:
        log.say(f"the executor cannot serve: {error}")
    except KeyboardInterrupt:
        status = INTERRUPTED
    except SystemExit as error:
        # A function's signal handler may exit between two tasks.
        status = int(error.code or 0) & 0xFF if isinstance(error.code or 0, int) else FINAL
    except BaseException:
        log.say("the executor has failed", traceback.format_exc())
    exit_soon(status, reply_prefix)


def exit_soon(status: int, reply_prefix: str) -> "NoReturn":
    """End the process from any thread. Python itself would wait for each thread of a function."""
    try:
        threading.Timer(_EXIT_S, os._exit, [status]).start()
        atexit._run_exitfuncs()
        reply_sockets.remove(reply_prefix)
        sys.stdout.flush()
        sys.stderr.flush()
    finally:
        os._exit(status)


def die_with(parent: int) -> None:
    """Let the kernel kill this process when its parent ends, however that happens."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
    if os.getppid() != parent:
        os._exit(FINAL)


def describe_signal_or_status(code: int) -> str:
    """Say how a process has ended. A negative code is a signal, as in ``subprocess``."""
    return f"was ended by the signal {-code}" if code < 0 else f"has exited with the status {code}"


class Mark:
    """A file descriptor that each fork of a process inherits, and by which these forks are found."""

    def __init__(self) -> None:
        self.descriptor, other_end = os.pipe()
        os.close(other_end)
        self._target = os.readlink(f"/proc/self/fd/{self.descriptor}")

    def hand_over(self) -> None:
        """Close the descriptor in its creator, once the marked process has it."""
        os.close(self.descriptor)

    def kill_all(self) -> None:
        """Kill the forks that the process has left. One that C code has made still has its sockets."""
        for _ in range(_SEARCHES_MAX):
            links = glob.glob(f"/proc/[0-9]*/fd/{self.descriptor}")
            marked = [link for link in links if _target_of(link) == self._target]
            if not marked:
                return
            for link in marked:
                with contextlib.suppress(OSError):
                    os.kill(int(link.split("/")[2]), signal.SIGKILL)
            time.sleep(_SEARCH_S)


def _target_of(link: str) -> str:
    try:
        return os.readlink(link)
    except OSError:
        return ""
