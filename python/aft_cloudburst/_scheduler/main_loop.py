"""The adapter's work in Cloudburst's main loop, which alone may use the policy and Anna's client.

That loop waits only in its poller. So the adapter's poller does this work before each wait.
"""

import heapq
import itertools
import logging
import math
import threading
import time
from typing import Any, Callable, Dict, List, Mapping, Optional, Set, Tuple

import zmq

from .._protocol.wakeup import Wakeup
from .._upstream.patches import zmq_with

_log = logging.getLogger("aft_cloudburst")


class DeferredJobs:
    """Any thread may add a job."""

    def __init__(self) -> None:
        self.wakeup = Wakeup()
        self._lock = threading.Lock()
        self._numbers = itertools.count()
        self._jobs: List[Tuple[float, int, Callable[[], Any]]] = []

    def add(self, job: Callable[[], Any], after_s: float = 0.0) -> None:
        """Run a job in the main loop, after a pause."""
        with self._lock:
            heapq.heappush(self._jobs, (time.monotonic() + after_s, next(self._numbers), job))
        self.wakeup.set()

    def run_due(self) -> float:
        """Run the jobs whose pause is over, and return the time of the next one."""
        while self._jobs and self._jobs[0][0] <= time.monotonic():
            with self._lock:
                job = heapq.heappop(self._jobs)[2]
            try:
                job()
            except Exception:
                _log.exception("the scheduler's background work has failed")
        return self._jobs[0][0] if self._jobs else math.inf


class _Poller:
    """Stands for ZeroMQ's poller."""

    def __init__(
        self,
        wakeup: Wakeup,
        work: Callable[[], float],
        gates: Mapping[int, Callable[[], bool]],
    ) -> None:
        self._poller = zmq.Poller()
        self._poller.register(wakeup.fd, zmq.POLLIN)
        self._wakeup = wakeup
        self._work = work
        self._gates = gates
        #: The sockets that have a gate, and those whose gate is closed.
        self._gated: Dict[Any, Callable[[], bool]] = {}
        self._closed: Set[Any] = set()

    def register(self, socket: Any, flags: int) -> None:
        self._poller.register(socket, flags)
        port = int(socket.getsockopt_string(zmq.LAST_ENDPOINT).rpartition(":")[2])
        if port in self._gates:
            self._gated[socket] = self._gates[port]

    def poll(self, timeout: Optional[float] = None) -> List[Tuple[Any, int]]:
        next_work_ms = 1000 * max(0.0, self._work() - time.monotonic())
        closed = {socket for socket, is_open in self._gated.items() if not is_open()}
        # Callers then wait for their response, while the loop serves all its other sockets.
        for socket in closed ^ self._closed:
            self._poller.register(socket, 0 if socket in closed else zmq.POLLIN)
        self._closed = closed
        timeout_ms = min(next_work_ms, math.inf if timeout is None else timeout)
        ready = dict(self._poller.poll(None if timeout_ms == math.inf else math.ceil(timeout_ms)))
        if ready.pop(self._wakeup.fd, None):
            self._wakeup.clear()
        return list(ready.items())


def zmq_for_main_loop(
    wakeup: Wakeup, work: Callable[[], float], gates: Mapping[int, Callable[[], bool]]
) -> Any:
    """Give the module ``zmq`` with another poller.

    ``work`` returns when it is due again. ``gates`` says for some ports whether they take requests.
    """
    return zmq_with(lambda: _Poller(wakeup, work, gates))
