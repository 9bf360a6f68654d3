"""Where each call waits, and which one is placed next.

A call waits here without executors: behind a call with the same id, in the backlog of its window, for
its turn on a hot key, or for the end of a pause.
"""

import collections
import heapq
import itertools
from typing import Collection, Dict, List, NamedTuple, Optional, Sequence, Tuple

from ..._protocol.call_context import CallContext
from .call import Call, CallState, Clock
from .duplicates import Duplicates
from .future_waits import FutureWaits
from .futures import Futures
from .key_reservations import Claims, KeyReservations
from .windows import Windows

#: A function that polls says so more often than this.
_BLOCKED_S = 1.0


class Limits(NamedTuple):
    """When this many calls or bytes wait in a scheduler, it takes no new calls."""

    calls: int = 500_000
    size: int = 512 << 20


class Admission:
    """After `take_next`, a call must get `place`, `retry` or `end`."""

    def __init__(self, deadline_s: float, limits: Limits, clock: Clock, tie_breaker: float) -> None:
        self.limits = limits
        self._clock = clock
        self.duplicates = Duplicates(deadline_s, clock)
        self.futures = Futures(clock)
        self.future_waits = FutureWaits(clock)
        self.reservations = KeyReservations(deadline_s, clock, tie_breaker)
        self._windows = Windows(deadline_s, clock)
        self._numbers = itertools.count()
        #: All unfinished calls by their numbers, oldest first.
        self.calls: Dict[int, Call] = {}
        #: How many of them run each version of a deployed DAG.
        self.versions: Dict[str, int] = {}
        #: A heap of the retries that pause, and the retries that need only an executor.
        self._paused: List[Tuple[float, int, Call]] = []
        self._ready: Dict[Call, None] = collections.OrderedDict()
        self._is_turn_of_new_call = False
        #: When a function has last said that it polls, for each executor.
        self._blocked_at: Dict[str, float] = {}
        #: The count and size of the calls that have no executors, or stand behind a polling function.
        self.waiting_calls = 0
        self.waiting_size = 0
        #: Grows whenever `take_next` may have a further call.
        self.version = 0
        #: Until when new callers must wait for an operator's sake, and whether the main loop knows that.
        self._closed_until = float("-inf")
        self.is_taking_calls = True

    def close_for(self, seconds: float) -> None:
        """Let new callers wait."""
        self._closed_until = self._clock() + seconds

    def is_open(self) -> bool:
        """In the main loop, between two calls: whether `close_for` lets it take the next one."""
        self.is_taking_calls = self._clock() >= self._closed_until
        return self.is_taking_calls

    @property
    def is_full(self) -> bool:
        """Whether new callers must wait. Retries and continuations never do."""
        return self.waiting_calls >= self.limits.calls or self.waiting_size >= self.limits.size

    def enter(self, call: Call) -> None:
        """Take a new call, or the retry of a call from before this scheduler's start."""
        call.number = next(self._numbers)
        call.arrived_at = self._clock()
        self.calls[call.number] = call
        if call.version:
            self.versions[call.version] = self.versions.get(call.version, 0) + 1
        self.futures.add(call)
        self.future_waits.add(call)
        self._set_waiting(call, True)
        if self.duplicates.admit(call):
            self._queue(call)
        else:
            call.move_to(CallState.DUPLICATE)

    def take_next(self) -> Optional[Call]:
        """Give a call that may be placed now."""
        self._end_pauses()
        # Retries and new calls take turns, which matters when there is only one free executor.
        if self._is_turn_of_new_call:
            call = self._take_new_call() or self._take_retry()
        else:
            call = self._take_retry() or self._take_new_call()
        if call is not None:
            call.move_to(CallState.PLACING)
        return call

    def avoided_by(self, call: Call) -> List[Collection[str]]:
        """List the executors that a call should not get if it has a choice, the worst ones first."""
        in_turn = {one for running in self.reservations.running() for one in running.executors}
        return [
            some for some in (set(self._blocked_at), in_turn, self._windows.full_executors(call)) if some
        ]

    def demand(self) -> List[Tuple[Call, int]]:
        """Give a call of each DAG or function that more replicas would help, and the number of calls."""
        return self._windows.demand()

    def next_pause_ends(self) -> float:
        """Give the time at which `take_next` has a call without any further event."""
        return self._paused[0][0] if self._paused else float("inf")

    def place(self, call: Call, try_name: str, executors: Collection[str], tells_end: bool) -> None:
        """Take note of a try. ``tells_end``: its last executor is known to reach this scheduler."""
        call.move_to(CallState.RUNNING)
        call.try_name = try_name
        call.executors = executors
        call.placed_at = self._clock()
        self._set_waiting(call, False)
        self._windows.follow(call)
        if not tells_end:
            self._windows.leave(call)

    def note_commit(self, call: Call, written: Collection[int]) -> None:
        """Take note that a try has announced its commit, or its error."""
        call.move_to(CallState.COMMITTING)
        call.written = written
        self.version += self._windows.is_in_streak(call)

    def retry(self, call: Call, context: CallContext) -> List[Call]:
        """Let a call wait for its next try. Returns the placed calls that should be recalled."""
        has_conflict = context.retry.conflicts > call.context.retry.conflicts
        conflict_key = context.retry.conflict_key if has_conflict else ""
        call.note_attempt(self._clock(), context.retry.last_failure, conflict_key)
        call.context = context.with_retry(last_failure="")
        # Both failures show that too many calls are placed at once.
        is_crowded = _follows_conflict(context) or context.retry.needs_window
        recalled = self._windows.note_conflict(call) if is_crowded else []
        self._end_try(call)
        self._set_waiting(call, True)
        self._queue(call)
        return recalled

    def take_back(self, call: Call, context: CallContext, why: str) -> None:
        """Let a call that was recalled or moved wait in its old place. Its try has not failed."""
        call.note_attempt(self._clock(), why)
        call.context = context.with_retry(pause_s=0.0)
        self._end_try(call)
        self._windows.leave(call)
        self._set_waiting(call, True)
        self._queue(call)

    def withdraw(self, call: Call) -> None:
        """Take a call in one of the states `WAITING` out of its queue. `end` must follow."""
        if call.state is CallState.DUPLICATE:
            self.duplicates.remove(call)
        elif call.state is CallState.BACKLOG:
            self._windows.remove(call)
        elif call.state is CallState.IN_LINE:
            self.reservations.remove(call)
            self._give_turns()
        elif call.state is CallState.PAUSED:
            self._paused = [paused for paused in self._paused if paused[2] is not call]
            heapq.heapify(self._paused)
        else:
            del self._ready[call]

    def end(self, call: Call) -> None:
        """Forget a call that has its answer."""
        call.move_to(CallState.ENDED)
        del self.calls[call.number]
        if call.version:
            self.versions[call.version] -= 1
            if not self.versions[call.version]:
                del self.versions[call.version]
        self._end_try(call)
        self._windows.end(call)
        self.futures.end(call)
        self.future_waits.end(call)
        self._set_waiting(call, False)
        duplicate = self.duplicates.end(call)
        if duplicate is not None:
            self._queue(duplicate)
        self._give_turns()

    def suspend(self, call: Call, keys: Sequence[str]) -> None:
        """Take note of the references that a try waits for. Without any, it goes on."""
        self.futures.suspend(call, keys)
        if call.state is not CallState.COMMITTING:
            call.move_to(CallState.SUSPENDED if self.futures.is_suspended(call) else CallState.RUNNING)
        if keys:
            # The call that it waits for may not have arrived yet, so it must not fill the backlog.
            self._set_waiting(call, False)
            self._make_way(call)
            self._give_turns()

    def note_blocked(self, location: str, calls: Sequence[Call]) -> None:
        """Take note that a function polls on an executor which these calls need."""
        self._blocked_at[location] = self._clock()
        for call in calls:
            self.futures.stall(call)
            # Outside of the window, only the limits of the backlog bound the executor's queue.
            self._set_waiting(call, not self.futures.is_suspended(call))
            self._make_way(call)
        self._give_turns()

    def is_blocked(self, location: str) -> bool:
        """Whether a function polls on an executor."""
        return location in self._blocked_at

    def note_claims(self, scheduler: bytes, claims: Claims) -> None:
        """Take the claims of another scheduler."""
        self.reservations.note_claims(scheduler, claims)
        self._give_turns()

    def release_duplicates(self, silent: Dict[str, float]) -> None:
        """In the main loop: let duplicates replace the calls that may be lost."""
        for call in self.duplicates.take_overdue(silent):
            self._queue(call)

    def expire(self) -> None:
        """Apply all time-outs. This must be called several times in a second."""
        since = self._clock() - _BLOCKED_S
        self._blocked_at = {location: at for location, at in self._blocked_at.items() if at > since}
        self.futures.expire()
        self.future_waits.expire()
        self._windows.expire()
        self.reservations.expire()
        self._give_turns()

    def _queue(self, call: Call) -> None:
        retry = call.context.retry
        if _follows_conflict(call.context):
            call.context = call.context.with_retry(ticket=retry.ticket or self.reservations.new_ticket())
            self._join_line(call)
        elif retry.needs_window or not retry.failures:
            call.move_to(CallState.BACKLOG)
            self._windows.add(call)
        else:
            # A call without a sidecar must not keep its keys from the others. It keeps its ticket.
            self._pause(call)
        self._give_turns()

    def _join_line(self, call: Call) -> None:
        call.move_to(CallState.IN_LINE)
        self.reservations.add(call)

    def _give_turns(self) -> None:
        self.version += 1
        for call in self.reservations.take_due():
            self._pause(call)

    def _pause(self, call: Call) -> None:
        call.move_to(CallState.PAUSED)
        heapq.heappush(self._paused, (self._clock() + call.context.retry.pause_s, call.number, call))
        call.context = call.context.with_retry(pause_s=0.0)

    def _end_pauses(self) -> None:
        while self._paused and self._paused[0][0] <= self._clock():
            call = heapq.heappop(self._paused)[2]
            if call.context.retry.ticket and not self.reservations.has_turn(call):
                self._join_line(call)
                self._give_turns()
            else:
                call.move_to(CallState.READY)
                self._ready[call] = None

    def _take_retry(self) -> Optional[Call]:
        for call in self._ready:
            # The wait for an executor is no failure: it costs no try, no pause and no turn.
            if not call.must_wait_for_executor():
                del self._ready[call]
                self._is_turn_of_new_call = True
                return call
        return None

    def _take_new_call(self) -> Optional[Call]:
        call = self._windows.take_next()
        if call is not None:
            self._is_turn_of_new_call = False
        return call

    def _make_way(self, call: Call) -> None:
        """Let other calls run and commit, since this one may wait for them."""
        self._windows.leave(call)
        self.reservations.release(call)

    def _end_try(self, call: Call) -> None:
        if call.executors:
            call.longest_try_s = max(call.longest_try_s, self._clock() - call.placed_at)
        call.executors = ()
        self._windows.follow(call)
        self.futures.end_try(call)
        self.reservations.release(call)

    def _set_waiting(self, call: Call, is_waiting: bool) -> None:
        change = is_waiting - call.is_waiting
        self.waiting_calls += change
        self.waiting_size += change * call.size
        call.is_waiting = is_waiting


def _follows_conflict(context: CallContext) -> bool:
    """Whether the last failure of a call was a conflict, which clears the time of other failures."""
    return bool(context.retry.conflicts and not context.retry.first_failed_at)
