"""Tells a dead executor from one that is only silent.

A living executor is silent, too: before its first report, while its sidecar is away or slow, and while a
function in C keeps its other threads from running.
"""

import time
from collections import defaultdict
from typing import Callable, Dict, Optional, Set

from .presence import SILENT_S

#: How long the answer to a test of a connection holds.
_TESTED_S = 1.0


class _Executor:
    def __init__(self) -> None:
        #: The time and the socket of its last report of a sidecar. Without one, its first call counts.
        self.heard_at = time.monotonic()
        self.socket: Optional[bytes] = None
        self.restarts = 0
        #: Until when its connection needs no test.
        self.connected_until = self.heard_at


class Liveness:
    """The dispatcher's lock guards this object. Only the dispatcher's thread may call `is_dead`."""

    def __init__(self, is_connected: Callable[[bytes], bool]) -> None:
        self._is_connected = is_connected
        self._executors: Dict[str, _Executor] = defaultdict(_Executor)

    def note(self, location: str, socket: bytes) -> None:
        """Take note that an executor has reported a sidecar. A restart changes the socket."""
        executor = self._executors[location]
        if executor.socket not in (None, socket):
            executor.restarts += 1
        executor.heard_at, executor.socket = time.monotonic(), socket

    def restarts(self, location: str) -> int:
        """Count the restarts of an executor."""
        return self._executors[location].restarts

    def silence_s(self, location: str) -> float:
        """Give the time since an executor's last report."""
        return time.monotonic() - self._executors[location].heard_at

    def silent(self) -> Set[str]:
        """Name the executors that have missed their last reports."""
        since = time.monotonic() - SILENT_S
        return {location for location, one in self._executors.items() if one.heard_at <= since}

    def is_dead(self, location: str, restarts: int) -> bool:
        """Whether the process that got a call has ended. ``restarts`` is the count of that time."""
        executor, now = self._executors[location], time.monotonic()
        if executor.restarts != restarts:
            return True
        if now < max(executor.heard_at + SILENT_S, executor.connected_until):
            return False
        # An executor that does not know this scheduler would not tell the end of a call, either.
        if executor.socket is None or not self._is_connected(executor.socket):
            return True
        executor.connected_until = now + _TESTED_S
        return False
