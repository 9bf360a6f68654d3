"""Finds the executors whose process or machine has ended.

Silence is no death: a function in C can keep all threads of Python from running. But ZeroMQ's own thread
still answers heartbeats then. So only a closed connection counts.
"""

import time
from typing import Callable, Dict, Set, Tuple

#: The connection of an executor is tested when a report is overdue.
_OVERDUE_S = 1.0


class Deaths:
    """The dispatcher's lock guards this object. Only the dispatcher's thread may call `find`."""

    def __init__(self, is_connected: Callable[[bytes], bool]) -> None:
        self._is_connected = is_connected
        #: The socket and the time of the last report of each living executor.
        self._reports: Dict[str, Tuple[bytes, float]] = {}
        self.dead: Set[str] = set()

    def note(self, location: str, socket: bytes) -> bool:
        """Take note of a report. Returns whether the executor has restarted since its last report."""
        socket_before, _ = self._reports.get(location, (socket, 0.0))
        self._reports[location] = socket, time.monotonic()
        self.dead.discard(location)
        return socket != socket_before

    def has_reported(self, location: str) -> bool:
        """Whether an executor has ever reached this scheduler."""
        return location in self._reports or location in self.dead

    def find(self) -> Set[str]:
        """Name the executors that have died since the last call of this method."""
        overdue_before = time.monotonic() - _OVERDUE_S
        died = {
            location
            for location, (socket, heard_at) in self._reports.items()
            if heard_at < overdue_before and not self._is_connected(socket)
        }
        for location in died:
            del self._reports[location]
        self.dead |= died
        return died
