"""Sends messages after a pause, so that the executor serves other calls meanwhile."""

import heapq
import logging
import threading
import time
from typing import Any, Dict, List, Tuple

import zmq

_WAITING_MAX = 10_000
_log = logging.getLogger("aft_cloudburst")


class DelayedSender:
    """A thread with sockets of its own."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        #: A heap of the time, the endpoint and the message.
        self._waiting: List[Tuple[float, str, bytes]] = []
        threading.Thread(target=self._run, name="aft retries", daemon=True).start()

    def is_full(self) -> bool:
        """Whether the caller must not add a message."""
        return len(self._waiting) >= _WAITING_MAX

    def send_at(self, due: float, endpoint: str, message: bytes) -> None:
        """Push a message to an endpoint at a time of the monotonic clock."""
        with self._changed:
            heapq.heappush(self._waiting, (due, endpoint, message))
            self._changed.notify()

    def _run(self) -> None:
        context: Any = zmq.Context()
        sockets: Dict[str, Any] = {}
        while True:
            endpoint, message = self._next_due()
            try:
                if endpoint not in sockets:
                    sockets[endpoint] = context.socket(zmq.PUSH)
                    sockets[endpoint].linger = 0
                    sockets[endpoint].sndhwm = _WAITING_MAX
                    sockets[endpoint].connect(endpoint)
                # A dead executor must not hold up the retries of other DAGs.
                sockets[endpoint].send(message, zmq.DONTWAIT)
            except zmq.ZMQError as error:
                _log.error("cannot send a retry to %s: %s", endpoint, error)

    def _next_due(self) -> Tuple[str, bytes]:
        with self._changed:
            while not self._waiting or self._waiting[0][0] > time.monotonic():
                self._changed.wait(self._waiting[0][0] - time.monotonic() if self._waiting else None)
            return heapq.heappop(self._waiting)[1:]
