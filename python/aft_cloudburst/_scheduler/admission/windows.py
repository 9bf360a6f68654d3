"""How many new calls of one DAG or function are placed at a time. The others wait in its backlog.

Without conflicts, the window is wide, because a placed call outlives its scheduler. But each placed call
stands in an executor's queue ahead of the next turn on a hot key. So a conflict halves the window, and
a success widens it by one, as in TCP. It never closes, so calls on other keys keep their share.
During a `HotStreak`, it places one call at a time.
"""

import collections
import heapq
import itertools
from typing import Collection, Counter, Dict, List, Optional, Set, Tuple

from .call import Call, CallState, Clock
from .hot_streak import HotStreak

#: The most calls for each replica. ZeroMQ's queues between executors take 1,000 messages.
_SHARE_MAX = 512
#: Beyond this size, a window has only so many calls for each replica as keep it busy.
_BYTES_MAX, _SHARE_OF_LARGE = 64 << 20, 2
#: A window opens fully when it has had no conflict for this long, and no conflicted call is left.
_QUIET_S = 1.0
#: After this many conflicts in a row, futures get only two slots, however many replicas there are.
#: More first tries would bring no commit, and take the executors from other work.
_ALL_HOT, _SLOTS_IF_ALL_HOT = 16, 2
#: A recall spares this many of the oldest calls, which are likely to have begun.
_SPARED_MIN = 8


class _Window:
    def __init__(self) -> None:
        #: The size of the window for each replica, and the number of replicas at the last look.
        self.share = _SHARE_MAX
        self.replicas = 1
        #: The calls in the window, oldest first, each with its executors while it is placed.
        self.slots: Dict[Call, Collection[str]] = collections.OrderedDict()
        self.load: Counter[str] = collections.Counter()
        self.size = 0
        self.recalled: Set[Call] = set()
        #: A heap of waiting calls for each caller that waits for direct responses, and one for futures.
        self.backlog: Dict[str, List[Tuple[int, Call]]] = collections.OrderedDict()
        #: The calls that have had a conflict, until their end.
        self.conflicted: Set[Call] = set()
        self.conflict_at = float("-inf")
        #: How many calls have left the window with a conflict since the last success.
        self.conflicts_in_row = 0
        #: When a call has last entered or left.
        self.moved_at = 0.0
        self.streak = HotStreak()

    def take_next(self) -> Optional[Call]:
        for caller, calls in self.backlog.items():
            call = calls[0][1]
            if self._has_room(call) and not call.must_wait_for_executor():
                heapq.heappop(calls)
                # Callers take turns, so one that waits for a response does not wait for a whole batch.
                del self.backlog[caller]
                if calls:
                    self.backlog[caller] = calls
                self.slots[call] = ()
                self.size += call.size
                return call
            # No call finds room where one with a direct response finds none.
            if caller:
                break
        return None

    def _has_room(self, call: Call) -> bool:
        if self.streak.is_on:
            # The new call's get waits for these commits, and so reads their values.
            earlier = itertools.chain(self.slots, self.conflicted)
            return all(one.state is CallState.COMMITTING for one in earlier)
        is_all_hot = self.conflicts_in_row >= _ALL_HOT and not call.response_address
        if is_all_hot and len(self.slots) >= _SLOTS_IF_ALL_HOT:
            return False
        share = self.share if self.size < _BYTES_MAX else min(self.share, _SHARE_OF_LARGE)
        if len(self.slots) < share:
            return True
        self.replicas = max([1, *map(len, call.replicas())])
        return len(self.slots) < share * self.replicas

    def set_executors(self, call: Call, executors: Collection[str]) -> None:
        for location in self.slots[call]:
            self.load[location] -= 1
            if not self.load[location]:
                del self.load[location]
        for location in executors:
            self.load[location] += 1
        self.slots[call] = executors
        self.recalled.discard(call)


class Windows:
    """A call keeps its slot until it ends, has a conflict, or waits for another call."""

    def __init__(self, stall_s: float, clock: Clock) -> None:
        #: After this time without a change, the calls in a window may be hung, and count no more.
        self._stall_s = stall_s
        self._clock = clock
        self._windows: Dict[str, _Window] = collections.defaultdict(_Window)
        #: The windows with a backlog. They take turns.
        self._backlogged: Dict[str, _Window] = collections.OrderedDict()

    def add(self, call: Call) -> None:
        """Let a call wait until `take_next` returns it. A recalled one gets its old place."""
        window = self._backlogged[call.group] = self._windows[call.group]
        heapq.heappush(window.backlog.setdefault(call.response_address, []), (call.number, call))

    def remove(self, call: Call) -> None:
        """Take a call out of the backlog."""
        backlog = self._windows[call.group].backlog
        calls = backlog[call.response_address]
        calls.remove((call.number, call))
        heapq.heapify(calls)
        if not calls:
            del backlog[call.response_address]
        if not backlog:
            del self._backlogged[call.group]

    def take_next(self) -> Optional[Call]:
        """Give a slot to a waiting call, if one can be placed."""
        for group, window in self._backlogged.items():
            call = window.take_next()
            if call is not None:
                del self._backlogged[group]
                if window.backlog:
                    self._backlogged[group] = window
                window.moved_at = self._clock()
                window.streak.note_start(window.moved_at)
                return call
        return None

    def full_executors(self, call: Call) -> List[str]:
        """Name the executors that have their share of the window of a call."""
        window = self._windows[call.group]
        if len(window.slots) < window.share:
            return []
        return [location for location, count in window.load.items() if count >= window.share]

    def demand(self) -> List[Tuple[Call, int]]:
        """Count the calls of each window, unless they all conflict. No replica helps a hot key."""
        return [
            (next(iter(window.slots)), len(window.slots) + sum(map(len, window.backlog.values())))
            for window in self._windows.values()
            if window.slots and window.conflicts_in_row < _ALL_HOT and not window.streak.is_on
        ]

    def is_in_streak(self, call: Call) -> bool:
        """Whether the next call of a window waits for the announcement of this one."""
        return self._windows[call.group].streak.is_on

    def follow(self, call: Call) -> None:
        """Take note that a call has got or lost its executors."""
        window = self._windows[call.group]
        if call in window.slots:
            window.set_executors(call, call.executors)

    def leave(self, call: Call) -> bool:
        """Free the slot of a call. Returns whether it had one."""
        window = self._windows[call.group]
        if call not in window.slots:
            return False
        window.set_executors(call, ())
        del window.slots[call]
        window.size -= call.size
        window.moved_at = self._clock()
        return True

    def end(self, call: Call) -> None:
        """Forget a call that has its answer."""
        window = self._windows[call.group]
        window.conflicted.discard(call)
        window.streak.note_end(call.written, self._clock())
        had_slot = self.leave(call)
        if window.streak.is_on:
            # These calls would have had conflicts, so the window must still be narrow after the streak.
            window.conflict_at = self._clock()
        elif had_slot:
            window.share = min(window.share + 1, _SHARE_MAX)
            window.conflicts_in_row = 0

    def note_conflict(self, call: Call) -> List[Call]:
        """Free the slot of a call that has had a conflict. Returns the placed calls to recall."""
        window = self._windows[call.group]
        window.conflicted.add(call)
        window.streak.note_conflict(call.context.retry.reserved)
        # A window that was never full must shrink at once, too.
        in_use = min(window.share, max(window.load.values(), default=0))
        if not self.leave(call):
            return []
        window.share = max(1, in_use // 2)
        window.conflict_at = self._clock()
        window.conflicts_in_row += 1
        # A recall costs a second placement, which one conflict among many successes is not worth.
        if window.conflicts_in_row == 1:
            return []
        excess = itertools.islice(window.slots, max(_SPARED_MIN, window.share * window.replicas), None)
        recalled = [one for one in excess if one.executors and not one.context.retry.failures]
        recalled = [one for one in recalled if one not in window.recalled]
        window.recalled.update(recalled)
        return recalled

    def expire(self) -> None:
        """Open the windows that are quiet or stalled, and forget the idle ones."""
        now = self._clock()
        for group, window in list(self._windows.items()):
            window.streak.expire(now)
            if now >= window.moved_at + self._stall_s:
                for call in list(window.slots):
                    self.leave(call)
            if not window.conflicted and now >= window.conflict_at + _QUIET_S:
                window.share = _SHARE_MAX
                window.conflicts_in_row = 0
                if not (window.slots or window.backlog):
                    del self._windows[group]
