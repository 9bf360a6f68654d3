"""When an operation gives up."""

import math
import time
from typing import Any


class Limit:
    """Ends after ``timeout_s``, or after ``stall_s`` in which no scheduler has worked on the command."""

    def __init__(self, timeout_s: float, stall_s: float = math.inf) -> None:
        self.seconds = timeout_s if timeout_s < stall_s else stall_s
        self._stall_s = stall_s
        now = time.monotonic()
        self._end = now + timeout_s
        self._until = now + self.seconds

    def left_s(self) -> float:
        left_s = self._until - time.monotonic()
        return left_s if left_s > 0 else 0.0

    def note_progress(self) -> None:
        self._until = min(self._end, time.monotonic() + self._stall_s)


def checked_timeout(timeout: Any) -> float:
    """Raise ``ValueError`` unless this is a time limit. ``math.inf`` is one."""
    if not (isinstance(timeout, (int, float)) and timeout > 0):
        raise ValueError(f"timeout must be a number of seconds above 0, and not {timeout!r:.100}")
    return timeout
