"""Runs jobs in Cloudburst's main loop, which alone may use the policy and Cloudburst's sockets."""

import heapq
import itertools
import logging
import threading
import time
from typing import Any, Callable, List, Tuple

import zmq

from .._protocol import control
from .._upstream.variants import Cloudburst

#: The name of the function whose call makes the main loop run the jobs.
RUN_JOBS = "_aft.run_jobs"
_log = logging.getLogger("aft_cloudburst")


class MainLoop:
    """Any thread may add a job."""

    def __init__(self, cloudburst: Cloudburst, ip: str) -> None:
        self._address = ip, cloudburst.ports.FUNC_CALL_PORT
        self._call = cloudburst.messages.FunctionCall(name=RUN_JOBS).SerializeToString()
        self._socket: Any = None
        self._lock = threading.Lock()
        self._numbers = itertools.count()
        self._jobs: List[Tuple[float, int, Callable[[], Any]]] = []
        self._is_called = False

    def add(self, job: Callable[[], Any], after_s: float = 0.0) -> None:
        """Run a job after a pause."""
        with self._lock:
            heapq.heappush(self._jobs, (time.monotonic() + after_s, next(self._numbers), job))

    def call_if_due(self) -> None:
        """In the dispatcher's thread: wake the main loop, which waits only for its own sockets."""
        with self._lock:
            if self._is_due() and not self._is_called:
                self._socket = self._socket or control.connect(zmq.Context.instance(), *self._address)
                list(control.receive(self._socket))
                self._is_called = control.send(self._socket, b"", self._call)

    def run_due(self) -> None:
        """In the main loop: run the jobs whose pause is over."""
        due = []
        with self._lock:
            self._is_called = False
            while self._is_due():
                due.append(heapq.heappop(self._jobs)[2])
        for job in due:
            try:
                job()
            except Exception:
                _log.exception("a call of a dead executor gets no answer")

    def _is_due(self) -> bool:
        return bool(self._jobs) and self._jobs[0][0] <= time.monotonic()
