"""What a container's runtime needs of an executor or a scheduler: its log, and a sign that it is ready.

Variables turn both on, so that they also work in an image whose start script is not ours.
"""

import contextlib
import logging
import os
import threading
import time
from typing import Any, Sequence

from . import control

#: The answer lists all executors, so a large cluster that starts must not ask often.
_ASK_EACH_S = 2.0
_log = logging.getLogger("aft_cloudburst")


def prepare() -> None:
    """Call this at the start of the process."""
    if os.environ.get("ADAPTER_LOG_STDERR", "0") not in ("", "0"):
        # The lines still reach Cloudburst's file, whose handler belongs to the root logger.
        handler = logging.StreamHandler()
        handler.setFormatter(logging.Formatter("%(asctime)s %(message)s"))
        _log.addHandler(handler)
    # A restarted container uses the same process ids again, which would revive the link of the last one.
    with contextlib.suppress(OSError):
        _remove_link(os.environ.get("ADAPTER_READY_FILE", ""))


class ReadyFile:
    """Exists once a scheduler can place calls on an executor, and until that executor exits."""

    def __init__(self, location: str, schedulers: Sequence[str]) -> None:
        path = os.environ.get("ADAPTER_READY_FILE")
        # A function may change the working directory.
        self._path = os.path.abspath(path) if path else ""
        self._location = location
        self._schedulers = schedulers
        self._thread = threading.Thread(target=self._run, name="aft ready file", daemon=True)

    def note_serving(self) -> None:
        """Take note that the executor has its ports, so that its address means no earlier process."""
        if self._path and self._thread.ident is None:
            self._thread.start()

    def _run(self) -> None:
        self._await_scheduler()
        try:
            _remove_link(self._path)
            # A killed process removes no file, but this link leads nowhere once the thread is gone.
            os.symlink(os.path.realpath("/proc/thread-self"), self._path)
        except OSError as error:
            _log.error("this executor is ready, but cannot create its ADAPTER_READY_FILE: %s", error)
        threading.Event().wait()

    def _await_scheduler(self) -> None:
        """One scheduler suffices, because Hydro leaves a dead one in the list of each executor."""
        with contextlib.ExitStack() as opened:
            sockets = [
                opened.enter_context(control.connect(control.shared_context(), ip, immediate=1))
                for ip in self._schedulers
            ]
            while not self._is_accepted(sockets):
                pass

    def _is_accepted(self, sockets: Sequence[Any]) -> bool:
        for socket in sockets:
            control.send(socket, control.WANTS_EXECUTORS, b"ready file")
        time.sleep(_ASK_EACH_S)
        answers = [control.unpack(frames[2]) for socket in sockets for frames in control.receive(socket)]
        return any(states.get(self._location) == control.READY for states in answers)


def _remove_link(path: str) -> None:
    """Leave any other file alone, because the variable may name one by mistake."""
    if os.path.islink(path):
        os.unlink(path)
