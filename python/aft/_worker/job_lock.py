"""A readers-writer lock that lets a job run alone. If the process then dies, that job has killed it."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable

from aft._process import PerProcess

WAIT_MAX_S = 30.0
"""How long such a job waits for the ordinary ones, and they for it. Either kind may never end."""

POLL_S = 0.02


class _Jobs:
    """The running jobs of all workers in a process, each by the slot of its thread."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.running: set[object] = set()
        #: The jobs that run alone or wait for that, each with the end of its wait.
        self.exclusive: dict[object, float] = {}
        #: Since when ordinary jobs have waited, and until when it is their turn.
        self.refused_at_s: float | None = None
        self.open_until_s = -math.inf


_jobs = PerProcess(_Jobs)


class JobLock:
    """Admits the jobs of one worker. A crash ends those of the other workers, too."""

    def __init__(self, is_stopped: Callable[[], bool]) -> None:
        self._is_stopped = is_stopped
        self._jobs = jobs = _jobs.get()
        self._lock = jobs.lock
        self._running = jobs.running
        self._exclusive = jobs.exclusive

    def try_acquire_shared(self, slot: object) -> bool:
        """Let an ordinary job begin, unless another one must run alone."""
        with self._lock:
            is_open = self._may_share()
            if is_open:
                self._running.add(slot)
            return is_open

    def acquire_exclusive(self, slot: object) -> bool:
        """Wait until no other job runs. ``False`` if the worker stops first."""
        with self._lock:
            self._exclusive[slot] = max(time.monotonic(), self._jobs.open_until_s) + WAIT_MAX_S
        return self._wait_for(lambda: self._try_acquire_exclusive(slot))

    def wait_until_open(self) -> None:
        """Wait until ordinary jobs may begin, or the worker stops."""
        self._wait_for(self._may_share)

    def release(self, slot: object) -> None:
        """Note that a job has ended or is overdue."""
        with self._lock:
            self._remove(slot)

    def _remove(self, slot: object) -> None:
        has_run_alone = self._exclusive.pop(slot, None) is not None and slot in self._running
        self._running.discard(slot)
        if has_run_alone:
            self._give_turn()

    def _give_turn(self) -> None:
        """Open for as long as ordinary jobs have waited: one crash can leave many jobs to run alone."""
        jobs, now_s = self._jobs, time.monotonic()
        if jobs.refused_at_s is None:
            return
        jobs.open_until_s = now_s + min(now_s - jobs.refused_at_s, WAIT_MAX_S)
        jobs.refused_at_s = None
        self._exclusive.update(dict.fromkeys(self._exclusive, jobs.open_until_s + WAIT_MAX_S))

    def _may_share(self) -> bool:
        """Tell whether ordinary jobs may begin. If not, they earn their next turn from now on."""
        is_open = self._is_open()
        if not is_open and self._jobs.refused_at_s is None:
            self._jobs.refused_at_s = time.monotonic()
        return is_open

    def _is_open(self) -> bool:
        now_s = time.monotonic()
        return (
            not self._exclusive
            or now_s < self._jobs.open_until_s
            or max(self._exclusive.values()) <= now_s
        )

    def _try_acquire_exclusive(self, slot: object) -> bool:
        now_s = time.monotonic()
        # A job that has had its time alone no longer counts. It may be waiting for this one.
        for other in self._running & self._exclusive.keys():
            if self._exclusive[other] <= now_s:
                self._remove(other)
        if now_s < self._jobs.open_until_s:
            return False
        still_waits = now_s < self._exclusive.get(slot, 0)
        if any(still_waits or other in self._exclusive for other in self._running):
            return False
        self._running.add(slot)
        self._exclusive[slot] = time.monotonic() + WAIT_MAX_S
        return True

    def _wait_for(self, condition: Callable[[], bool]) -> bool:
        while not self._is_stopped():
            with self._lock:
                if condition():
                    return True
            time.sleep(POLL_S)
        return False
