"""Lets the calls with one ``client_id`` run one at a time at their scheduler.

A new attempt at an id replaces the running one. If a caller repeats its call faster than the first
function takes, no attempt would ever commit. So a duplicate waits here until the first call has ended.
The death of an executor ends only a try: the scheduler retries the first call, or answers it.
"""

from collections import deque
from typing import Deque, Dict, List, Mapping, Optional

from ..membership import SILENT_S
from .call import Call, Clock


class _Line:
    """The duplicates of one running call."""

    def __init__(self, timeout_s: float) -> None:
        self.waiting: Deque[Call] = deque()
        self.timeout_s = timeout_s
        #: After this silence of an executor, a duplicate that does not need the executor may start.
        self.silence_s = SILENT_S


class Duplicates:
    """Calls without a caller's id pass freely."""

    def __init__(self, timeout_s: float, clock: Clock) -> None:
        self._timeout_s = timeout_s
        self._clock = clock
        #: Both are by the transaction id.
        self._running: Dict[str, Call] = {}
        self._lines: Dict[str, _Line] = {}

    def admit(self, call: Call) -> bool:
        """Whether a call may go on now. Otherwise `end` or `take_overdue` returns it later."""
        once = _id_of(call)
        if not once or self._running.setdefault(once, call) is call:
            return True
        self._lines.setdefault(once, _Line(self._timeout_s)).waiting.append(call)
        return False

    def remove(self, call: Call) -> None:
        """Forget a duplicate that waits."""
        self._lines[_id_of(call)].waiting.remove(call)

    def original_of(self, call: Call) -> Optional[Call]:
        """Give the call for which a duplicate waits."""
        return self._running.get(_id_of(call))

    def end(self, call: Call) -> Optional[Call]:
        """Forget a call that has its answer, and give the duplicate whose turn has come."""
        once = _id_of(call)
        if self._running.get(once) is not call:
            return None
        if once in self._lines and self._lines[once].waiting:
            return self._replace(once)
        del self._running[once]
        self._lines.pop(once, None)
        return None

    def take_overdue(self, silent: Mapping[str, float]) -> List[Call]:
        """Take the duplicates that replace a running call. ``silent``: executors, and since when."""
        now = self._clock()
        due = []
        for once, line in self._lines.items():
            running = self._running[once]
            # A call that waits in this scheduler is not lost.
            if not (line.waiting and running.executors):
                continue
            # The call may be lost, or only long. In the second case, one of its copies must end.
            if now >= running.placed_at + line.timeout_s:
                line.timeout_s *= 2
                due.append(self._replace(once))
                continue
            # A dead machine closes no connection. But the function itself may cause the silence.
            is_cut_off = any(now >= silent.get(one, now) + line.silence_s for one in running.executors)
            if is_cut_off and all(set(some) - silent.keys() for some in line.waiting[0].replicas()):
                line.silence_s *= 2
                due.append(self._replace(once))
        return due

    def _replace(self, once: str) -> Call:
        self._running[once] = self._lines[once].waiting.popleft()
        return self._running[once]


def _id_of(call: Call) -> str:
    ids = call.context.ids
    return ids.transaction_id if ids.fingerprint else ""
