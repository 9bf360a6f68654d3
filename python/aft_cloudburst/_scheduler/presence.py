"""What a scheduler knows of the sidecars of its executors."""

import collections
import threading
import time
from typing import Counter, Dict, List, Optional, Set, Tuple

#: An executor's address and thread number, as Cloudburst's policy names it.
Executor = Tuple[str, int]

#: An executor reports each second. After this time without a report, it may be dead.
SILENT_S = 3.0


class Presence:
    """May be used by several threads."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        #: For each executor with a sidecar: the time of its last report, and the socket of that report.
        self._present: Dict[Executor, Tuple[float, bytes]] = {}
        #: For each executor without a sidecar: since when.
        self._away: Dict[Executor, float] = {}
        #: The executors among them whose connection has closed.
        self._dead: Set[Executor] = set()
        self._deaths: Counter[Executor] = collections.Counter()

    def note(self, location: str, sender: Optional[bytes]) -> None:
        """Take note of a report. ``sender`` is ``None`` if the executor has no sidecar."""
        executor, now = _executor_at(location), time.monotonic()
        with self._lock:
            self._dead.discard(executor)
            if sender is None:
                self._present.pop(executor, None)
                self._away.setdefault(executor, now)
            else:
                self._away.pop(executor, None)
                self._present[executor] = now, sender

    def note_death(self, location: str) -> None:
        """Take note that an executor is dead. It has had no sidecar since its last report."""
        executor = _executor_at(location)
        with self._lock:
            heard_at, _ = self._present.pop(executor, (time.monotonic(), b""))
            self._away.setdefault(executor, heard_at)
            self._dead.add(executor)
            self._deaths[executor] += 1

    def count_deaths(self) -> Counter[Executor]:
        """Say how often each executor has died. It may have started again."""
        with self._lock:
            return collections.Counter(self._deaths)

    def dead(self) -> Set[Executor]:
        """Name the dead executors."""
        with self._lock:
            return set(self._dead)

    def forget(self, executor: Executor) -> None:
        """Take note that the process of an executor has ended."""
        with self._lock:
            self._present.pop(executor, None)

    def away(self) -> Dict[Executor, float]:
        """Say for how many seconds each executor without a sidecar has had none."""
        if not self._away:
            return {}
        with self._lock:
            return {executor: time.monotonic() - since for executor, since in self._away.items()}

    def present(self) -> List[Tuple[Executor, bytes]]:
        """List the executors that have just reported a sidecar, with their sockets, latest first."""
        since = time.monotonic() - SILENT_S
        with self._lock:
            reports = sorted(self._present.items(), key=lambda report: report[1], reverse=True)
        return [(executor, sender) for executor, (at, sender) in reports if at >= since]


def _executor_at(location: str) -> Executor:
    ip, _, thread = location.rpartition(":")
    return ip, int(thread)
