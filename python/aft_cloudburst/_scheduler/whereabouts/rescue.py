"""Carries out the verdicts of roll calls: ends a call, places it again, or gives it up."""

import logging
from typing import Any, Callable, Dict, List, NamedTuple, Set, Tuple

from ..._protocol.call_context import CallContext
from ..._protocol.retry_policy import without_wait
from ..admission.admission import Admission
from ..admission.call import Clock
from ..membership import Membership
from ..process import Process
from ..tries import Tries, Try
from .cuts import Cuts
from .roll_calls import RollCalls
from .search import Reason, Search, Surroundings, Verdict

_log = logging.getLogger("aft_cloudburst")

#: Takes a call, its context and the text of its failure.
_Failing = Callable[[Any, CallContext, str], None]


class Endings(NamedTuple):
    """What the rules do with a call whose try has ended, failed, was the last, or is cancelled."""

    end: Callable[[str], None]
    retry: _Failing
    give_up: _Failing
    cancel: Callable[[Any, CallContext], None]


class Rescue:
    """The dispatcher's lock guards this object."""

    def __init__(
        self,
        tries: Tries,
        membership: Membership,
        admission: Admission,
        clock: Clock,
        deadline_s: float,
        endings: Endings,
    ) -> None:
        self._tries = tries
        self._membership = membership
        self._admission = admission
        self._clock = clock
        self._deadline_s = deadline_s
        self._endings = endings
        self.roll_calls = RollCalls(tries, membership, clock, self._judge)
        self.cuts = Cuts(clock)
        #: The executors to which the scheduler should connect again.
        self.unreached: Set[str] = set()
        #: The executors that were slow or hindered at the last check.
        self._troubled: Set[Tuple[str, bool]] = set()
        #: Until the next check: whether the calls of a group can avoid hindered, or all busy executors.
        self._has_choice: Dict[Tuple[str, bool], bool] = {}

    def note_deaths(self, processes: List[Process]) -> None:
        """Look for the tries of executors that have just died."""
        for process in processes:
            self.unreached.add(process.location)
            self.roll_calls.hurry(self._tries.on({process.location}))

    def check(self) -> None:
        """Look for the tries of executors that have become slow or hindered."""
        membership = self._membership
        self._has_choice.clear()
        self.cuts.expire()
        troubled = {(one, True) for one in membership.slow} | {(one, False) for one in membership.away}
        changed = {location for location, _ in troubled - self._troubled}
        self._troubled = troubled
        if changed:
            self.roll_calls.hurry(self._tries.on(changed))

    def stalled(self) -> List[Try]:
        """While any executor is slow, list the tries that run no function on a prompt one."""
        tries = self._tries.running.values() if self._membership.slow else ()
        now = self._clock()
        return [placed for placed in tries if placed.search and placed.search.is_stalled(now)]

    def working_executors(self) -> Set[str]:
        """Name the executors of the other tries. Some of them may not have begun a function yet."""
        tries = set(self._tries.running.values()).difference(self.stalled())
        return {location for placed in tries for location in placed.locations.values()}

    def _judge(self, search: Search) -> None:
        call = search.placed.call
        around = Surroundings(
            self._clock(),
            self._deadline_s,
            lambda: self._can_avoid(call, needs_idle=False),
            lambda: self._can_avoid(call, needs_idle=True),
            self._admission.is_blocked,
        )
        verdict = search.judge(around)
        if verdict is Verdict.END:
            self._endings.end(search.placed.name)
        elif verdict in (Verdict.REPLACE, Verdict.TAKE_OVER):
            self._take_away(search, is_withdrawn=verdict is Verdict.REPLACE)
        elif verdict is not Verdict.WAIT:
            self.roll_calls.hurry([search.placed], is_at_once=verdict is Verdict.ORDER)

    def _can_avoid(self, call: Any, needs_idle: bool) -> bool:
        membership = self._membership
        if (call.group, needs_idle) not in self._has_choice:
            busy = membership.slow | membership.with_queues if needs_idle else frozenset()
            ready = set(membership.ready()) - busy
            replicas = call.replicas() if needs_idle else call.possible_executors()
            self._has_choice[call.group, needs_idle] = all(not ready.isdisjoint(one) for one in replicas)
        return self._has_choice[call.group, needs_idle]

    def _take_away(self, search: Search, is_withdrawn: bool) -> None:
        placed, reason = search.placed, search.reason
        assert reason is not None
        self._tries.abandon(placed)
        self.roll_calls.drop(search)
        self._avoid_links(search)
        why = f"{reason.value}: {search.detail}" if search.detail else reason.value
        context = placed.context if is_withdrawn else placed.context_of_successor()
        if context is None:
            self._endings.give_up(placed.call, placed.context.with_retry(is_in_doubt=True), why)
            return
        context = context.with_orphaned(placed.status.merged)
        if reason is Reason.CANCELLED and is_withdrawn:
            self._endings.cancel(placed.call, context)
        elif reason is Reason.CRASHED:
            self._endings.retry(placed.call, context.with_retry(deaths=context.retry.deaths + 1), why)
        elif search.is_overdue or self._is_stranded(placed, reason):
            tries = context.retry.failures + context.retry.moves + 1
            self._endings.give_up(placed.call, context, f"gave up after {tries} tries: {why}")
        else:
            self._move(placed, context, reason, why)

    def _avoid_links(self, search: Search) -> None:
        search.placed.call.avoided = {receiver for _, receiver in search.broken_links}
        self.unreached |= search.placed.call.avoided
        for sender, receiver in search.broken_links:
            if sender is not None:
                self.cuts.add(sender, receiver)

    def _is_stranded(self, placed: Try, reason: Reason) -> bool:
        """Whether a try that began after the deadline has got no further than the tries before it."""
        call = placed.call
        if reason is Reason.SLOW:
            call.note_progress()
            return False
        now = self._clock()
        is_late = call.stranded_since and placed.started_at >= call.stranded_since + self._deadline_s
        # Until its executor exited, the try stood in a healthy queue. That time does not count.
        if call.stranded_since and reason is Reason.AWAY and _has_seen_each_exit(placed):
            call.stranded_since += now - placed.started_at
        call.stranded_since = call.stranded_since or now
        call.losses += reason is Reason.LOST
        return bool(is_late)

    def _move(self, placed: Try, context: CallContext, reason: Reason, why: str) -> None:
        """Place a call again. That costs it no attempt, and none of its deadline."""
        level = logging.INFO if reason is Reason.SLOW else logging.WARNING
        _log.log(level, "%s is placed again: %s", placed.call.label(placed.context), why)
        context = without_wait(context, self._clock() - placed.started_at)
        self._admission.take_back(placed.call, context.with_retry(moves=context.retry.moves + 1), why)


def _has_seen_each_exit(placed: Try) -> bool:
    """Whether the dead executors of a try are known to have ended, and have not just fallen silent."""
    return not any(one is not None and one.has_timed_out for one in placed.processes.values())
