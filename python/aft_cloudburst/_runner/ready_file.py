"""The file ``$ADAPTER_READY_FILE``, which tells a container's runtime that the executor is ready."""

import contextlib
import os
import threading
import time

from . import log
from .sidecar import Sidecar

_ASK_EACH_S = 0.2


def provide(sidecar: Sidecar) -> None:
    """Let the file exist once a scheduler can place calls on this executor, and until that exits."""
    path = os.environ.get("ADAPTER_READY_FILE")
    if not path:
        return
    # A function may change the working directory.
    path = os.path.abspath(path)
    # A restarted container uses the same process ids again, which would revive the link of the last one.
    with contextlib.suppress(OSError):
        _remove_link(path)
    threading.Thread(target=_keep, args=(sidecar, path), name="aft ready file", daemon=True).start()


def _keep(sidecar: Sidecar, path: str) -> None:
    connection = sidecar.connect()
    while not connection.inquire(departs=False).is_ready:
        time.sleep(_ASK_EACH_S)
    connection.transport.close()
    try:
        _remove_link(path)
        # A killed process removes no file, but this link leads nowhere once the thread is gone.
        os.symlink(os.path.realpath("/proc/thread-self"), path)
    except OSError as error:
        log.say(f"this executor is ready, but cannot create its ADAPTER_READY_FILE: {error}")
    threading.Event().wait()


def _remove_link(path: str) -> None:
    """Leave any other file alone, because the variable may name one by mistake."""
    if os.path.islink(path):
        os.unlink(path)
