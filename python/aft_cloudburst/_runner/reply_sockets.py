"""The files of the ZeroMQ sockets at which the sidecar's replies arrive. They are in its directory.

A name has sixteen digits. The first ones stand for the executor and the next ones for its process, so
that the files of either can be removed when it has ended.
"""

import glob
import os
import socket
import time

from .._code.interruptions import suppress_own
from .options import Options

_PREFIX = "cloudburst-"
_DIGITS = 16
#: A younger socket may not listen yet.
_NEW_SOCKET_S = 10.0


def prefix_of_executor(options: Options) -> str:
    """Give the beginning of the paths of all its processes."""
    return os.path.join(options.ipc_dir, f"{_PREFIX}{options.executor % (1 << 24):06x}")


def prefix_of_process(options: Options, number: int) -> str:
    """Give the beginning of the paths of a process and its forks. The main process has the number 0."""
    return f"{prefix_of_executor(options)}{number:04x}"


def new_path(prefix: str) -> str:
    """Choose a free path for a process."""
    while True:
        path = prefix + os.urandom(3).hex()
        if not os.path.exists(path):
            return path


def remove(prefix: str) -> None:
    """Remove the files of a process or an executor."""
    for path in glob.glob(glob.escape(prefix) + "*"):
        with suppress_own(OSError):
            os.unlink(path)


def remove_dead(directory: str) -> None:
    """Remove the files of executors that were killed, and of the children of functions."""
    for path in glob.glob(os.path.join(glob.escape(directory), _PREFIX + "[0-9a-f]" * _DIGITS)):
        with suppress_own(OSError), socket.socket(socket.AF_UNIX) as probe:
            probe.setblocking(False)
            try:
                if os.stat(path).st_mtime < time.time() - _NEW_SOCKET_S:
                    probe.connect(path)
            except ConnectionRefusedError:
                os.unlink(path)
