"""Decides from the sightings of one try whether it is well, is lost, or should move."""

import enum
from typing import Callable, Dict, List, Mapping, NamedTuple, Optional, Set, Tuple

from ..._protocol import roll_call
from ..._protocol.roll_call import ANSWERED, DONE, HELD, NOT_BEGUN, PASSED, RETURNED, RUNNING, Sighting
from ..process import OBSTACLE_AGE_S, Process
from ..tries import Step, Try

#: A message may be on its way for this long. The time doubles with each move, for large messages.
_TRANSIT_S, _TRANSIT_MAX_S = 1.0, 2.0
#: When the store is back, the executors report that one after the other, within this time.
_OBSTACLE_S = 0.5


class Reason(enum.Enum):
    """Why a try is taken away from its executors. The value is the text for logs and errors."""

    CRASHED = "an executor of the call has died"
    #: The call is not the cause: it was only queued there, or the network may have failed.
    AWAY = "an executor of the call has died, has exited or cannot be reached"
    LOST = "no executor has the call, because a message between them was lost"
    HINDERED = "an executor of the call cannot serve it"
    SLOW = "the call is queued behind a slow function"
    CANCELLED = "an operator has tried to cancel the call"


class Verdict(enum.Enum):
    """What the scheduler does with a try after a roll call."""

    #: Nothing is wrong, or nothing can be done.
    WAIT = enum.auto()
    #: Ask again in a moment, or at once because the orders have changed.
    WATCH = enum.auto()
    ORDER = enum.auto()
    #: The caller has its answer.
    END = enum.auto()
    #: The sink has promised never to end the call, so any other try may run.
    REPLACE = enum.auto()
    #: The sink may end the call, so only a try under the id of its commit may run.
    TAKE_OVER = enum.auto()


class Surroundings(NamedTuple):
    """What a search needs to know beyond its try."""

    now: float
    deadline_s: float
    #: Whether the call could run without hindered executors, and without any that would delay it.
    can_run_elsewhere: Callable[[], bool]
    can_run_sooner: Callable[[], bool]
    #: Whether the function on an executor has said that it waits for another one.
    is_polling: Callable[[str], bool]


class Search:
    """Lives from the first roll call of a try until the try ends."""

    def __init__(self, placed: Try) -> None:
        self.placed = placed
        self.steps: Mapping[str, Step] = placed.call.steps(placed)
        #: The answers to the last roll call, by function.
        self.sightings: Dict[str, Sighting] = {}
        #: For the command ``calls``: the latest answer about each function, also of an earlier round.
        self.last_seen: Dict[str, Sighting] = {}
        #: What the next roll call orders. All other functions are only watched.
        self.actions: Dict[str, int] = {}
        self.reason: Optional[Reason] = None
        #: Further words for the reason, and whether the call should fail instead of moving.
        self.detail = ""
        self.is_overdue = False
        #: The sender and the receiver of each lost message. The scheduler as a sender is ``None``.
        self.broken_links: Set[Tuple[Optional[str], str]] = set()
        #: Since when each function has been due, and nowhere to be seen.
        self._absent_since: Dict[str, float] = {}
        self._returned_since: Optional[float] = None
        #: When the scheduler has decided to close the passed gate of the sink.
        self._dropped_at: Optional[float] = None

    def judge(self, around: Surroundings) -> Verdict:
        """Decide on the latest sightings."""
        sink = self.sightings.get(self.placed.sink)
        if sink is not None and sink.outcome == ANSWERED:
            return Verdict.END
        if self._dropped_at is not None:
            is_answering = sink is not None and sink.outcome == roll_call.ANSWERING
            is_prompt = around.now < self._dropped_at + _TRANSIT_MAX_S
            return Verdict.WATCH if is_answering and is_prompt else Verdict.TAKE_OVER
        if self.reason is None:
            self.reason = self._find_death() or self._find_loss(around) or self._find_obstacle(around)
        if self.reason is None and self._can_cancel():
            self.reason = Reason.CANCELLED
        if self.reason is not None:
            return self._withdraw(sink, around)
        return self._leave_slow_queue(around)

    def is_stalled(self, now: float) -> bool:
        """Whether each function that is due is at a slow executor, in a queue, or suspended."""
        seen = self.sightings
        due = self._due() if seen.keys() == self.steps.keys() else []
        return bool(due) and all(seen[name].is_queued or self._is_slow(name, now) for name in due)

    def _can_cancel(self) -> bool:
        call = self.placed.call
        # A sink that does not know this scheduler can promise nothing.
        has_witness = self._process(self.placed.sink) is not None
        return bool(call.wants_cancellation and has_witness and not call.may_have_committed)

    def _process(self, function: str) -> Optional[Process]:
        return self.placed.processes[self.steps[function].location]

    def _is_certain(self, sighting: Sighting, now: float) -> bool:
        return sighting.known_s > now - self.placed.started_at

    def _done(self) -> Set[str]:
        """Name the functions that have handed over. An executor may have died or forgotten since."""
        seen = self.sightings
        done = {name for name, sighting in seen.items() if sighting.progress == DONE}
        reached = [name for name, one in seen.items() if one.progress != NOT_BEGUN or one.is_queued]
        while reached:
            for before in self.steps[reached.pop()].predecessors:
                is_unknown = before not in seen or not self._is_known(before)
                if is_unknown and before not in done:
                    done.add(before)
                    reached.append(before)
        return done

    def _is_known(self, function: str) -> bool:
        sighting = self.sightings[function]
        return sighting.progress != NOT_BEGUN or self._is_certain(sighting, self.placed.asked_at)

    def _due(self) -> List[str]:
        """List the functions that have all that they need, and have not handed over."""
        done = self._done()
        begun = done | {name for name, one in self.sightings.items() if one.progress == RUNNING}
        return [
            name
            for name, step in self.steps.items()
            if name not in done
            and done.issuperset(step.predecessors)
            and begun.issuperset(step.starters)
        ]

    def _find_death(self) -> Optional[Reason]:
        reason = None
        # A dead sink's committer may still end the call, so the sink counts until it has.
        done = self._done()
        for name in self.steps:
            process = self._process(name)
            if process is None or not process.is_dead:
                continue
            sighting = self.sightings.get(name)
            if process.is_gone and (name not in done or name == self.placed.sink):
                # Before a call's first death, nothing tells whether it runs or stands in a queue.
                may_run = not self.placed.context.retry.deaths or process.activity == self.placed.name
                if may_run and not (process.is_orderly or process.has_timed_out):
                    return Reason.CRASHED
                reason = Reason.AWAY
            elif sighting is not None and name not in done:
                if sighting.progress == RUNNING and process.has_ended:
                    return Reason.CRASHED
                reason = Reason.AWAY
        return reason

    def _find_loss(self, around: Surroundings) -> Optional[Reason]:
        now = around.now
        doublings = min(self.placed.call.losses, 16)
        transit_s = min(_TRANSIT_S * (1 << doublings), max(_TRANSIT_MAX_S, around.deadline_s / 4))
        seen = self.sightings
        if self.placed.sink in seen and seen[self.placed.sink].outcome == RETURNED:
            self._returned_since = self._returned_since or now
            return Reason.LOST if now >= self._returned_since + transit_s else None
        is_somewhere = any(one.progress == RUNNING or one.is_queued for one in seen.values())
        absent = [
            name
            for name in self._due()
            if name in seen and seen[name].progress == NOT_BEGUN and not seen[name].is_queued
            if self._is_known(name) or not is_somewhere
        ]
        self._absent_since = {name: self._absent_since.get(name, now) for name in absent}
        for name, since in self._absent_since.items():
            # Only an executor that has looked at its messages since then can say that none has come.
            if self.placed.asked_at - seen[name].looked_s_ago >= since + transit_s:
                step = self.steps[name]
                senders = [self.steps[one].location for one in (*step.predecessors, *step.starters)]
                self.broken_links.update((sender, step.location) for sender in (None, *senders))
        return Reason.LOST if self.broken_links else None

    def _find_obstacle(self, around: Surroundings) -> Optional[Reason]:
        done = self._done() - {self.placed.sink}
        worked_s = sum(one.took_s for one in self.sightings.values())
        for name in self.steps.keys() - done:
            process = self._process(name)
            if process is None or process.obstacle_since is None:
                continue
            hindered_s = around.now - process.obstacle_since
            # Much work is given up only when the wait has become as long as that work.
            worked_before_s = worked_s - hindered_s - OBSTACLE_AGE_S
            if hindered_s < max(_OBSTACLE_S, worked_before_s):
                continue
            self.detail = process.obstacle
            if around.can_run_elsewhere():
                return Reason.HINDERED
            if min(hindered_s, around.now - self.placed.started_at) >= around.deadline_s:
                self.is_overdue = True
                return Reason.HINDERED
        self.detail = ""
        return None

    def _withdraw(self, sink: Optional[Sighting], around: Surroundings) -> Verdict:
        """Get the sink's promise, or else decide how long to wait for the sink."""
        is_new = self.actions != {self.placed.sink: roll_call.WITHDRAW}
        self.actions = {self.placed.sink: roll_call.WITHDRAW}
        process = self._process(self.placed.sink)
        if process is None:
            # This sink does not know the scheduler, and may have answered the caller long ago.
            return Verdict.TAKE_OVER if self.placed.is_replaceable else Verdict.WAIT
        if sink is not None and sink.gate == roll_call.WITHDRAWN:
            return Verdict.REPLACE if self._is_certain(sink, around.now) else Verdict.TAKE_OVER
        has_passed = sink is not None and sink.gate == PASSED
        if sink is not None and has_passed and sink.outcome == RETURNED:
            self._find_loss(around)
            is_lost = around.now >= (self._returned_since or around.now) + _TRANSIT_S
            return Verdict.TAKE_OVER if is_lost else Verdict.WATCH
        if process.is_gone or (has_passed and process.obstacle):
            verdict = self._without_sink(process, around)
            if verdict is Verdict.TAKE_OVER and has_passed and self.placed.commit_id:
                return self._drop(around)
            return verdict
        return Verdict.ORDER if is_new else Verdict.WATCH

    def _drop(self, around: Surroundings) -> Verdict:
        """Silence a sink whose commit may end at any moment, or the caller could get two answers."""
        self._dropped_at = around.now
        return self._order({self.placed.sink: roll_call.DROP})

    def _without_sink(self, process: Process, around: Surroundings) -> Verdict:
        if self.placed.is_replaceable or self.is_overdue or (process.is_gone and not process.may_return):
            return Verdict.TAKE_OVER
        # Only the sink can give this caller a result, and it may come back.
        since = process.obstacle_since if not process.is_gone else process.committer_reported_at
        is_late = around.now >= (since or around.now) + around.deadline_s + _TRANSIT_MAX_S
        return Verdict.TAKE_OVER if is_late else Verdict.WATCH

    def _leave_slow_queue(self, around: Surroundings) -> Verdict:
        """Hold the functions that are due. Once all are held, no function of the try can begin."""
        seen = self.sightings
        running = {name for name, sighting in seen.items() if sighting.progress == RUNNING}
        # A branch that polls may wait for the sibling in the slow queue, and would fail at the deadline.
        polling = {name for name in running if around.is_polling(self.steps[name].location)}
        due = [name for name in self._due() if name not in polling]
        held = {name for name, sighting in seen.items() if sighting.gate == HELD}
        is_harmless = (
            seen.keys() == self.steps.keys()
            and running == polling
            and all(self._is_certain(one, around.now) for one in seen.values())
            and not any(one.has_side_effects for one in seen.values())
        )
        if is_harmless and due and held.issuperset(due):
            self.reason = Reason.SLOW
            return self._withdraw(seen[self.placed.sink], around)
        is_delayed = is_harmless and bool(due) and all(self._is_slow(name, around.now) for name in due)
        if is_delayed and self._is_worth_repeating(around, polling) and around.can_run_sooner():
            return self._order(dict.fromkeys(due, roll_call.HOLD))
        # Without an answer, a function may be held, too.
        if held or (self.actions and seen.keys() != self.steps.keys()):
            return self._order(dict.fromkeys(held or self.actions, roll_call.RESUME))
        self.actions = {}
        is_hindered = any(
            one and (one.is_dead or one.obstacle) for one in self.placed.processes.values()
        )
        is_missed = any(not self._is_slow(name, around.now) for name in self._absent_since)
        return Verdict.WATCH if is_missed or self._returned_since or is_hindered else Verdict.WAIT

    def _is_slow(self, function: str, now: float) -> bool:
        process = self._process(function)
        return process is not None and process.is_slow(now)

    def _is_worth_repeating(self, around: Surroundings, polling: Set[str]) -> bool:
        """Whether the try has waited for at least as long as its functions have worked."""
        worked_s = sum(one.took_s for name, one in self.sightings.items() if name not in polling)
        return around.now - self.placed.started_at >= 2 * worked_s

    def _order(self, actions: Dict[str, int]) -> Verdict:
        is_new = actions != self.actions
        self.actions = actions
        return Verdict.ORDER if is_new else Verdict.WATCH
