"""Tells a dead executor from one that is only silent.

A living executor is silent, too: before its first report, while its sidecar is away or slow, and while a
function in C keeps its other threads from running.
"""

import time
from typing import Callable, Dict, Optional, Tuple

from ._presence import SILENT_S

#: How long the answer to a test of a connection holds.
_TESTED_S = 1.0


class Liveness:
    """The dispatcher's lock guards this object. Only the dispatcher's thread may call `is_dead`."""

    def __init__(self, is_connected: Callable[[bytes], bool], deadline_s: float) -> None:
        self._is_connected = is_connected
        self._deadline_s = deadline_s
        #: For each executor: the time and the socket of its last report of a sidecar.
        self._reports: Dict[str, Tuple[float, Optional[bytes]]] = {}
        #: For each executor: until when its connection needs no test.
        self._connected_until: Dict[str, float] = {}

    def note(self, location: str, socket: bytes) -> None:
        """Take note that an executor has reported a sidecar."""
        self._reports[location] = time.monotonic(), socket

    def silence_s(self, location: str) -> float:
        """Give the time since an executor's last report. Without one, the first question counts."""
        now = time.monotonic()
        return now - self._reports.setdefault(location, (now, None))[0]

    def socket_of(self, location: str) -> Optional[bytes]:
        """Give the socket of an executor that has just reported."""
        return self._reports[location][1] if self.silence_s(location) < SILENT_S else None

    def is_dead(self, location: str, before: Optional[bytes]) -> bool:
        """Whether the process has ended that had the socket ``before``. A restart changes the socket."""
        silence_s, socket = self.silence_s(location), self._reports[location][1]
        if before not in (None, socket):
            return True
        if silence_s < SILENT_S:
            return False
        # A machine that dies closes no connection.
        return silence_s >= self._deadline_s or socket is None or not self._reaches(location, socket)

    def _reaches(self, location: str, socket: bytes) -> bool:
        now = time.monotonic()
        if now >= self._connected_until.get(location, now):
            if not self._is_connected(socket):
                return False
            self._connected_until[location] = now + _TESTED_S
        return True
