"""The scheduler's failure detector: one record for each executor, from which all else is derived.

Silence is no death: a function in C can keep all threads of Python from running. But ZeroMQ's own thread
still answers heartbeats then. So only a closed connection, the committer's word or a new process counts.
"""

import collections
from typing import Callable, Collection, Counter, Deque, Dict, FrozenSet, List, Optional, Set

from .._protocol.control import Report
from .process import OBSTACLE_AGE_S, Process
from .refused_executors import RefusedExecutors
from .unreported import Unreported

#: An executor reports more than once in a second. After this time without a sidecar, it is silent.
SILENT_S = 3.0
#: Executors close their connections to a scheduler that was paused for longer than this. They need
#: as much time again to connect anew.
_PAUSED_S = 3.0
_CAUSES_MAX = 100


class Membership:
    """Executors are named ``ip:thread``. One thread makes all changes, and any thread may read."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        #: The latest process at each location.
        self._executors: Dict[str, Process] = {}
        #: By their incarnations: these, and the earlier ones whose committers are still connected.
        self._processes: Dict[str, Process] = {}
        #: How many processes have died at each location.
        self._deaths: Counter[str] = collections.Counter()
        #: The `Process.activity` at each of the latest deaths.
        self.causes: Deque[str] = collections.deque(maxlen=_CAUSES_MAX)
        self._forgotten: Deque[str] = collections.deque()
        #: When `find_deaths` has last run, and until when it trusts no closed connection.
        self._checked_at = float("inf")
        self._lenient_until = 0.0
        self.unreported = Unreported(clock)
        self.refused = RefusedExecutors()
        #: The executors that cannot serve calls, such as the dead and the draining ones, and since when.
        self.away: Dict[str, float] = {}
        self.dead: FrozenSet[str] = frozenset()
        #: The executors that have reported no sidecar for `SILENT_S`, and when they last did.
        self.silent: Dict[str, float] = {}
        #: The executors that one function occupies, and those with a long queue.
        self.slow: FrozenSet[str] = frozenset()
        self.with_queues: FrozenSet[str] = frozenset()
        #: The executors that can become slow before their next report. No call moves for that reason.
        self.maybe_slow: FrozenSet[str] = frozenset()

    def expect(self, location: str) -> None:
        """In any thread: take note of an executor that Cloudburst knows."""
        if location not in self._executors:
            self.unreported.add(location)

    def awaits_report(self, locations: Collection[str]) -> bool:
        """Whether the first report of one of these executors may still come."""
        return any(one not in self._executors and self.unreported.is_undecided(one) for one in locations)

    def note_report(self, report: Report, socket: bytes) -> List[Process]:
        """Take note of a report. Returns the processes that it shows to have died."""
        process = self._processes.get(report.incarnation)
        # The committer of an earlier process must not displace the executor's successor.
        if process is None and report.is_committer:
            return []
        died = []
        if process is None:
            earlier = self._executors.get(report.location)
            if earlier is not None:
                earlier.has_ended = True
                died += self._note_death(earlier)
            process = self._add(report)
        process.note_report(report, socket, self._clock())
        if process.has_ended:
            died += self._note_death(process)
        elif not report.is_committer:
            process.is_dead = False
        # `find_deaths` brings all else up to date in a moment.
        is_unwell = process.away_since is not None or process.obstacle or process.is_slow(self._clock())
        was_unwell = any(report.location in some for some in (self.away, self.slow, self.maybe_slow))
        if died or is_unwell or was_unwell or process.may_be_slow():
            self._derive()
        return died

    def _add(self, report: Report) -> Process:
        process = Process(report, self._clock())
        self._processes[report.incarnation] = self._executors[report.location] = process
        self.unreported.remove(report.location)
        self.refused.remove(report.location)
        return process

    def _note_death(self, process: Process) -> List[Process]:
        if process.is_dead:
            return []
        process.is_dead = True
        self._deaths[process.location] += 1
        self.causes.append(process.activity)
        return [process]

    def note_away(self, location: str) -> None:
        """Take note that an executor has just lost its sidecar."""
        process = self._executors.get(location)
        if process is not None and process.away_since is None:
            process.away_since = self._clock()
            self._derive()

    def note_function_end(self, location: str) -> None:
        """Let new calls use an executor that was slow, without a wait for its next report."""
        if location in self.slow or location in self.maybe_slow:
            self._executors[location].note_function_end()
            self._derive()

    def refuse(self, location: str, release: str, socket: bytes) -> None:
        """Take a report of an executor that has another release of the adapter."""
        self.refused.add(location, release, socket)
        self._derive()

    def drain(self, ip: str) -> None:
        """Treat the executors of a node as away, until new processes take their places."""
        for location, process in self._executors.items():
            if location.rpartition(":")[0] == ip:
                process.is_draining = True
        self._derive()

    def draining(self) -> List[str]:
        """List the executors that `drain` has named."""
        return [location for location, one in list(self._executors.items()) if one.is_draining]

    def find_deaths(
        self, is_connected: Callable[[bytes], bool], is_reachable: Callable[[str], bool]
    ) -> Set[str]:
        """Name the executors that have died since the last call of this method."""
        now = self._clock()
        if now >= self._checked_at + _PAUSED_S:
            self._lenient_until = now + _PAUSED_S
        self._checked_at = now
        if now < self._lenient_until:
            return set()
        self._forget_now()
        self.refused.check(is_connected)
        # `expect` may have run concurrently with the first report.
        for location in self._executors.keys() & self.unreported.locations():
            self.unreported.remove(location)
        self.unreported.check(is_reachable)
        died = self.unreported.dead().keys() - self.dead
        for process in list(self._processes.values()):
            process.check_connections(is_connected, now)
            if process.socket is None:
                died.update(one.location for one in self._note_death(process))
            is_replaced = self._executors.get(process.location) is not process
            # An exiting executor may send one more report, which must not pass for that of a new one.
            if is_replaced and process.is_gone and process.socket is None:
                del self._processes[process.incarnation]
        self._derive()
        return died

    def dead_for(self, seconds: float) -> List[str]:
        """List the executors of which nothing has been heard for this long."""
        since = self._clock() - seconds
        executors = list(self._executors.items())
        dead = [name for name, one in executors if one.is_gone and one.reported_at < since]
        return dead + [name for name, died_at in self.unreported.dead().items() if died_at < since]

    def forget(self, location: str) -> None:
        """In any thread: drop the record of a dead executor that Cloudburst no longer knows."""
        self._forgotten.append(location)

    def _forget_now(self) -> None:
        while self._forgotten:
            location = self._forgotten.popleft()
            self.unreported.remove(location)
            process = self._executors.get(location)
            if process is not None and process.is_gone:
                del self._executors[location], self._deaths[location]

    def process_at(self, location: str) -> Optional[Process]:
        """Give the latest process of an executor. ``None`` if it has never reached this scheduler."""
        return self._executors.get(location)

    def processes(self) -> List[Process]:
        """List the latest process of each executor."""
        return list(self._executors.values())

    def process_named(self, incarnation: str) -> Optional[Process]:
        """Give a process that may have been replaced already."""
        return self._processes.get(incarnation)

    def socket_of(self, location: str) -> Optional[bytes]:
        """Give the socket of an executor's reports, if it has one."""
        process = self._executors.get(location)
        return process.socket if process else None

    def with_sidecars(self) -> List[Process]:
        """List the executors that have just reported a sidecar, latest first."""
        since = self._clock() - SILENT_S
        found = [
            one
            for one in list(self._executors.values())
            if one.away_since is None
            and one.present_at >= since
            and not (one.is_draining or one.is_dead)
        ]
        return sorted(found, key=lambda one: one.present_at, reverse=True)

    def ready(self) -> List[str]:
        """List the executors that can serve calls."""
        return [one.location for one in self.with_sidecars() if not one.obstacle]

    def present(self) -> List[str]:
        """List the ready executors, or else those that will be ready when their store is."""
        return self.ready() or [one.location for one in self.with_sidecars()]

    def count_deaths(self) -> Counter[str]:
        """Say how often each executor has died. It may have started again."""
        return collections.Counter(dict(self._deaths))

    def _derive(self) -> None:
        """Replace the summaries, which each placement reads."""
        now = self._clock()
        executors = self._executors.items()
        unreachable = self.unreported.dead()
        dead = {name: one.away_since or one.reported_at for name, one in executors if one.is_dead}
        away = {name: one.away_since for name, one in executors if one.away_since is not None}
        hindered = {
            name: one.obstacle_since - OBSTACLE_AGE_S for name, one in executors if one.obstacle_since
        }
        # If no executor is ready, the store is the cause, and moving calls or functions would not help.
        if hindered and not self.ready():
            hindered = {}
        # A draining or refused executor will not come back soon, so its functions move without a delay.
        draining = dict.fromkeys([*self.draining(), *self.refused.locations()], float("-inf"))
        self.away = {**unreachable, **hindered, **away, **dead, **draining}
        self.dead = frozenset(dead).union(unreachable)
        self.silent = {
            name: one.present_at for name, one in executors if one.present_at <= now - SILENT_S
        }
        self.slow = frozenset(name for name, one in executors if one.is_slow(now))
        self.maybe_slow = frozenset(name for name, one in executors if one.may_be_slow())
        self.with_queues = frozenset(name for name, one in executors if one.has_queue())
