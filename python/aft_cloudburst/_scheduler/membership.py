"""The scheduler's failure detector: one record for each executor, from which all else is derived.

Silence is no death: a function in C can keep all threads of Python from running. But ZeroMQ's own thread
still answers heartbeats then. So only a closed connection or a new one counts.
"""

import collections
from typing import Callable, Collection, Counter, Dict, FrozenSet, List, Optional, Set

from .unreported import Unreported

#: An executor reports more than once in a second. After this time without a sidecar, it is silent.
SILENT_S = 3.0
#: The connection of an executor is tested when a report is overdue.
_OVERDUE_S = 1.0


class _Executor:
    def __init__(self, now: float) -> None:
        #: The socket of its reports, which a restart changes. ``None`` before the first one.
        self.socket: Optional[bytes] = None
        self.reported_at = now
        #: When it has last reported a sidecar, and since when it has none.
        self.present_at = now
        self.away_since: Optional[float] = None
        self.is_dead = False
        #: Whether an operator is about to stop this process.
        self.is_draining = False
        #: How many of its processes have ended.
        self.incarnation = 0


class Membership:
    """Executors are named ``ip:thread``. One thread makes all changes, and any thread may read."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._executors: Dict[str, _Executor] = {}
        self.unreported = Unreported(clock)
        #: The executors without a sidecar, among them the dead and the draining ones, and since when.
        self.away: Dict[str, float] = {}
        self.dead: FrozenSet[str] = frozenset()
        #: The executors that have reported no sidecar for `SILENT_S`, and when they last did.
        self.silent: Dict[str, float] = {}

    def expect(self, location: str) -> None:
        """In any thread: take note of an executor that Cloudburst knows."""
        if self.socket_of(location) is None:
            self.unreported.add(location)

    def awaits_report(self, locations: Collection[str]) -> bool:
        """Whether the first report of one of these executors may still come."""
        return any(
            self.socket_of(one) is None and self.unreported.is_undecided(one) for one in locations
        )

    def note_report(self, location: str, socket: bytes, has_sidecar: bool) -> bool:
        """Take note of a report. Returns whether the executor has restarted without a known death."""
        now = self._clock()
        executor = self._executors.setdefault(location, _Executor(now))
        has_restarted = executor.socket not in (None, socket) and not executor.is_dead
        executor.incarnation += has_restarted
        executor.is_draining = executor.is_draining and executor.socket == socket
        executor.socket = socket
        executor.reported_at = now
        executor.is_dead = False
        self.unreported.remove(location)
        if has_sidecar:
            executor.present_at = now
            executor.away_since = None
        elif executor.away_since is None:
            executor.away_since = now
        if not has_sidecar or location in self.away or location in self.silent:
            self._derive()
        return has_restarted

    def note_away(self, location: str) -> None:
        """Take note that an executor has just lost its sidecar."""
        executor = self._executors.setdefault(location, _Executor(self._clock()))
        if executor.away_since is None:
            executor.away_since = self._clock()
            self._derive()

    def drain(self, ip: str) -> None:
        """Treat the executors of a node as away, until new processes take their places."""
        for location, executor in self._executors.items():
            if location.rpartition(":")[0] == ip:
                executor.is_draining = True
        self._derive()

    def draining(self) -> List[str]:
        """List the executors that `drain` has named."""
        return [location for location, one in list(self._executors.items()) if one.is_draining]

    def find_deaths(
        self, is_connected: Callable[[bytes], bool], is_reachable: Callable[[str], bool]
    ) -> Set[str]:
        """Name the executors that have died since the last call of this method."""
        # `expect` may have run concurrently with the first report.
        for location in filter(self.socket_of, self.unreported.locations()):
            self.unreported.remove(location)
        self.unreported.check(is_reachable)
        died = self.unreported.dead().keys() - self.dead
        overdue_before = self._clock() - _OVERDUE_S
        for location, executor in self._executors.items():
            if executor.is_dead or executor.socket is None or executor.reported_at >= overdue_before:
                continue
            if not is_connected(executor.socket):
                died.add(location)
                executor.is_dead = True
                executor.incarnation += 1
                if executor.away_since is None:
                    executor.away_since = executor.reported_at
        self._derive()
        return died

    def socket_of(self, location: str) -> Optional[bytes]:
        """Give the socket of an executor's reports. ``None`` if it has never reached this scheduler."""
        executor = self._executors.get(location)
        return executor.socket if executor else None

    def present(self) -> List[str]:
        """List the executors that have just reported a sidecar, latest first."""
        since = self._clock() - SILENT_S
        reports = [
            (executor.present_at, location)
            for location, executor in list(self._executors.items())
            if executor.away_since is None and executor.present_at >= since and not executor.is_draining
        ]
        return [location for _, location in sorted(reports, reverse=True)]

    def count_deaths(self) -> Counter[str]:
        """Say how often each executor has died. It may have started again."""
        executors = list(self._executors.items())
        return collections.Counter({location: one.incarnation for location, one in executors})

    def _derive(self) -> None:
        """Replace the summaries, which each placement reads."""
        since = self._clock() - SILENT_S
        executors = self._executors.items()
        unreachable = self.unreported.dead()
        away = {name: one.away_since for name, one in executors if one.away_since is not None}
        # A draining executor will not come back soon, so its functions move without a delay.
        self.away = {**unreachable, **away, **dict.fromkeys(self.draining(), float("-inf"))}
        self.dead = frozenset(name for name, one in executors if one.is_dead).union(unreachable)
        self.silent = {name: one.present_at for name, one in executors if one.present_at <= since}
