"""Lets the calls with one ``client_id`` take turns at their scheduler.

A new attempt at an id replaces the running one. If a caller repeats its call faster than the first
function takes, no attempt would ever commit. A duplicate cannot wait in an executor, because the first
call may need that executor. So it waits here, while the executors of the first call live.
"""

import time
from collections import OrderedDict, deque
from typing import Any, Deque, Dict, List, NamedTuple, Optional, Sequence

from .liveness import Liveness
from .presence import SILENT_S

#: Most duplicates that wait for one call.
_WAITING_MAX = 1000
#: Most ids that are remembered. The end of a call is never told if its executor dies.
_IDS_MAX = 100_000


class Copy(NamedTuple):
    """One try of one of the calls with an id."""

    transaction_id: str
    #: Is the same in all tries of a call.
    call_id: str
    #: For each executor of the try: its number of restarts when it got the schedule.
    executors: Dict[str, int]
    #: What the dispatcher needs to start the try.
    start: Any


class _Turns:
    """The call that runs under one id, and its duplicates."""

    def __init__(self, running: Copy, timeout_s: float) -> None:
        self.running = running
        self.since = time.monotonic()
        self.timeout_s = timeout_s
        #: After this silence of an executor, a duplicate that does not need the executor may start.
        self.silence_s = SILENT_S
        self.has_ended = False
        self.waiting: Deque[Copy] = deque()


class Duplicates:
    """The dispatcher's lock guards this object."""

    def __init__(self, liveness: Liveness, timeout_s: float) -> None:
        self._liveness = liveness
        self._timeout_s = timeout_s
        self._turns: Dict[str, _Turns] = OrderedDict()
        #: The ids with waiting duplicates.
        self._contended: Dict[str, _Turns] = {}

    def copy(self, transaction_id: str, call_id: str, locations: Sequence[str], start: Any) -> Copy:
        """Describe a try whose schedules have just been sent."""
        executors = {location: self._liveness.restarts(location) for location in locations}
        return Copy(transaction_id, call_id, executors, start)

    def has_waiting(self) -> bool:
        """Whether `due` has something to do later."""
        return bool(self._contended)

    def is_full(self, transaction_id: str) -> bool:
        """Whether a further duplicate must be refused."""
        turns = self._contended.get(transaction_id)
        return turns is not None and len(turns.waiting) >= _WAITING_MAX

    def admit(self, copy: Copy) -> bool:
        """Whether a try may start now. Otherwise `due` returns it later."""
        turns = self._turns.get(copy.transaction_id)
        if turns is None:
            if len(self._turns) >= _IDS_MAX:
                del self._turns[next(one for one in self._turns if one not in self._contended)]
            self._turns[copy.transaction_id] = _Turns(copy._replace(start=None), self._timeout_s)
        elif turns.running.call_id == copy.call_id:
            turns.running, turns.has_ended = copy._replace(start=None), False
        else:
            turns.waiting.append(copy)
            self._contended[copy.transaction_id] = turns
            return False
        return True

    def ended(self, transaction_id: str, call_id: str) -> None:
        """Take note that a call has its answer."""
        turns = self._turns.get(transaction_id)
        if turns is not None and turns.running.call_id == call_id:
            turns.has_ended = True
            if not turns.waiting:
                del self._turns[transaction_id]

    def due(self) -> List[Any]:
        """Take the duplicates whose turn has come."""
        now, due = time.monotonic(), []
        for transaction_id, turns in list(self._contended.items()):
            copy = self._take_next(turns, now)
            if copy is None:
                continue
            due.append(copy.start)
            turns.running, turns.since, turns.has_ended = copy._replace(start=None), now, False
            if not turns.waiting:
                del self._contended[transaction_id]
        return due

    def _take_next(self, turns: _Turns, now: float) -> Optional[Copy]:
        if turns.has_ended or any(
            self._liveness.is_dead(*one) for one in turns.running.executors.items()
        ):
            return turns.waiting.popleft()
        if now >= turns.since + turns.timeout_s:
            # The call may be lost, or only long. In the second case, one of its copies must end.
            turns.timeout_s *= 2
            return turns.waiting.popleft()
        return self._take_detour(turns)

    def _take_detour(self, turns: _Turns) -> Optional[Copy]:
        """Take a duplicate that avoids all silent executors: a dead machine closes no connection."""
        if all(self._liveness.silence_s(one) < turns.silence_s for one in turns.running.executors):
            return None
        silent = self._liveness.silent()
        for place, copy in enumerate(turns.waiting):
            if silent.isdisjoint(copy.executors):
                del turns.waiting[place]
                # The function itself may make its executors silent.
                turns.silence_s *= 2
                return copy
        return None
