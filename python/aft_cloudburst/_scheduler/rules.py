"""All that a scheduler decides, without I/O: events come in as calls, and messages go out in lists."""

import logging
from collections import deque
from typing import Any, Callable, Collection, Deque, Dict, List, NamedTuple, Optional, Sequence, Tuple

from .._protocol import control
from .._protocol.call_context import CallContext
from .._protocol.call_errors import CANCELLED, CallError, Raised
from .._protocol.errors import Refused
from .._protocol.retry_policy import RetryPolicy
from .._protocol.session_tokens import HELD_S
from .._protocol.try_summary import UNKNOWN_KEYS, TrySummary
from .admission.admission import Admission, Limits
from .admission.call import WAITING, Call, CallState, Clock
from .commit_barrier import CommitBarrier, Held
from .insight.history import History
from .membership import Membership
from .process import Process
from .tries import Message, Tries, Try
from .whereabouts.rescue import Endings, Rescue

#: A try counts as ended after this time if its sink does not know this scheduler.
_UNTOLD_END_S = 10.0
#: A function that asks for the token of a commit waits until the commit is this old. It then reads the
#: store's log instead, which makes it wait for all commits in flight on its sidecar.
_AWAITED_S = 0.25
_RECALLED = "the scheduler has taken the call back, so that the retries of a hot key run first"
_log = logging.getLogger("aft_cloudburst")


class Failure(NamedTuple):
    """A call that the scheduler itself must answer with an error. `Rules.end_call` must follow."""

    call: Any
    context: CallContext
    why: str


class Question(NamedTuple):
    """An executor's request for session tokens."""

    socket: bytes
    name: bytes


class Rules:
    """One lock guards this object and its parts. A call here is a ``DagCall`` or a ``SingleCall``."""

    def __init__(
        self, deadline_s: float, limits: Limits, clock: Clock, wall_clock: Clock, tie_breaker: float
    ) -> None:
        self._clock = clock
        self._wall_clock = wall_clock
        self._retries = RetryPolicy(deadline_s)
        self.admission = Admission(deadline_s, limits, clock, tie_breaker)
        self.barrier = CommitBarrier(clock)
        self.membership = Membership(clock)
        self.tries = Tries()
        self.history = History(clock, wall_clock)
        endings = Endings(self._end_unheard, self._retry, self.give_up, self._end_cancelled)
        self.rescue = Rescue(self.tries, self.membership, self.admission, clock, deadline_s, endings)
        #: Whether the store has update-atomic, by the last report of an executor.
        self.has_isolation = False
        #: The tries that wait for the first report of an executor, with their schedules.
        self._held: List[Tuple[Try, Sequence[Message]]] = []
        #: The tries whose sink does not know this scheduler, each with the time of its assumed end.
        self._unreported: Deque[Tuple[float, Try]] = deque()
        #: The calls that an operator wants to end, until they have ended in any way.
        self._cancelling: List[Call] = []
        #: What to send: to Cloudburst's ports, to the heartbeats of executors, and to their links.
        self.outbox: List[Message] = []
        self.recalls: List[Tuple[str, control.Recall]] = []
        self.sessions: List[Tuple[Question, Sequence[str]]] = []
        self.failures: Deque[Failure] = deque()

    def place(self, placed: Try, schedules: Sequence[Message]) -> None:
        """Start a try for which Cloudburst has chosen executors."""
        executors = set(placed.locations.values())
        refusal = self.membership.refused.refusal_of(executors)
        if refusal:
            # The executor may have been chosen before its first report, although another one is fit.
            has_choice = self.membership.present() and not placed.context.retry.failures
            (self._retry if has_choice else self.give_up)(placed.call, placed.call.context, refusal)
            return
        if not self.membership.dead.isdisjoint(executors):
            self.retry_unplaced(placed.call)
            return
        for location in executors:
            self.membership.expect(location)
        # Before an executor's first report, its death or restart would lose the try unnoticed.
        if self.membership.awaits_report(executors):
            placed.call.move_to(CallState.HELD)
            self._held.append((placed, schedules))
            return
        placed.processes = {location: self.membership.process_at(location) for location in executors}
        tells_end = placed.processes[placed.sink_location] is not None
        if not tells_end:
            self._unreported.append((self._clock() + _UNTOLD_END_S, placed))
        self.tries.running[placed.name] = placed
        placed.call.locations = placed.locations
        self.admission.place(placed.call, placed.name, executors, tells_end)
        self.outbox += placed.call.addressed(placed, schedules)
        # Branches agree most easily if no commit has to be added to the versions from their start.
        if placed.context.shape.has_branches:
            held = Held(placed, self.barrier.writers_of([UNKNOWN_KEYS]), HELD_S)
            if self.barrier.must_wait(held):
                self.barrier.hold(held)
                return
        self._start(placed)

    def avoided_by(self, call: Call) -> List[Collection[str]]:
        """List the executors that a call should not get if it has a choice, the worst ones first."""
        membership = self.membership
        # A call that has moved must not land behind the next long queue.
        with_queues = membership.with_queues if call.context.retry.moves else ()
        groups = (membership.slow, call.avoided, *self.admission.avoided_by(call), with_queues)
        return [some for some in (*groups, membership.maybe_slow) if some]

    def retry_unplaced(self, call: Any, detail: str = "") -> None:
        """Count it as a failed try that a call has found no executors."""
        why = "no living executor can take the call"
        self._retry(call, call.context, f"{why}: {detail}" if detail else why)

    def give_up(self, call: Any, context: CallContext, why: str) -> None:
        """Let the main loop answer a call with an error."""
        # An executor that only seems dead can commit for as long as the id has no outcome.
        may_commit = (context.retry.failures or context.retry.moves) and context.ids.transaction_id
        self._fail(call, context.with_retry(is_in_doubt=True) if may_commit else context, why)

    def cancel(self, calls: Sequence[Call]) -> None:
        """End each call as soon as none of its tries can commit. It may end by itself before that."""
        for call in calls:
            if not call.wants_cancellation:
                call.wants_cancellation = True
                self._cancelling.append(call)
        self._advance_cancellations()

    def end_call(self, call: Call, is_outcome_known: bool = True) -> None:
        """Move a call that has its answer into the history."""
        self.admission.end(call)
        self.history.add(call, is_outcome_known)

    def start_due(self) -> None:
        """Start the tries and answer the questions that have waited for commits, and ask new ones."""
        for subject, names, _ in self.barrier.take_due():
            if isinstance(subject, Question):
                self.sessions.append((subject, self.barrier.tokens_after(names)))
            elif subject.name in self.tries.running:
                self._start(subject)
        self.rescue.roll_calls.advance()

    def ask_for_session(self, question: Question, digests: Sequence[int]) -> None:
        """Let `start_due` answer with the tokens of the commits that write these keys."""
        self.barrier.hold(Held(question, self.barrier.writers_of(digests), _AWAITED_S))

    def decide(self, name: bytes, intent: control.Intent) -> bytes:
        """Answer a sink that is about to end its call."""
        self.barrier.announce(name, intent.written)
        if self.tries.is_abandoned(intent.try_name):
            return control.ABANDONED
        placed = self.tries.running.get(intent.try_name)
        if intent.takes_turns and intent.written:
            conflict = self.admission.reservations.conflict_of(intent.written, intent.ticket)
            if conflict is not None:
                return conflict.encode()
        if placed is None:
            return b""
        if intent.error:
            placed.error = CallError(intent.error[0], Raised(*intent.error[1]))
        placed.commit_id = intent.commit_id
        placed.response = intent.response
        self.admission.note_commit(placed.call, intent.written)
        return control.GRANTED

    def note_outcome(self, name: bytes, token: bytes, ended_try: str) -> bool:
        """Take the outcome of a commit. Returns whether that commit was announced."""
        was_announced = self.barrier.note_outcome(name, token)
        if ended_try:
            self.end_try(ended_try, has_committed=True)
        return was_announced

    def end_try(self, try_name: str, has_committed: bool = False, is_heard: bool = True) -> None:
        """Forget a call whose try has answered the caller."""
        placed = self.tries.end(try_name, has_committed)
        if placed is not None:
            self.membership.note_function_end(placed.sink_location)
            placed.call.error = placed.error
            # If the news of the end was lost, the announcement of an error may have been lost, too.
            self.end_call(placed.call, is_heard or placed.commit_id is not None)

    def hand_back(self, asked: CallContext) -> Optional[CallContext]:
        """Take a sink's request for the next try. Returns its context if the call is unknown here."""
        placed = self.tries.running.get(asked.ids.try_name)
        context = self.tries.hand_back(asked)
        if placed is None or context is None:
            return context
        placed.call.note_progress()
        self.membership.note_function_end(placed.sink_location)
        self._recall(self.admission.retry(placed.call, context), context.retry.reserved)
        return None

    def take_back(self, try_name: str) -> None:
        """Take a recalled try, of which no function has run."""
        placed = self.tries.running.pop(try_name, None)
        if placed is not None:
            self.admission.take_back(placed.call, placed.call.context, _RECALLED)

    def suspend(self, try_name: str, keys: Sequence[str]) -> None:
        """Take note of the references that a try waits for. Without any, it goes on."""
        placed = self.tries.running.get(try_name)
        if placed is not None:
            self.admission.suspend(placed.call, keys)

    def note_blocked(self, location: str) -> None:
        """Take note that a function occupies an executor while it waits for another one."""
        self.admission.note_blocked(location, [placed.call for placed in self.tries.on({location})])

    def note_running(self, location: str, activity: str) -> None:
        """Take note of the try or the pin that would be the cause if an executor died now."""
        process = self.membership.process_at(location)
        if process is not None:
            process.activity = activity

    def note_report(self, report: control.Report, socket: bytes) -> bool:
        """Take a sign of life. Returns whether the committer of an exited executor may exit, too."""
        if report.has_sidecar and not report.is_committer:
            self.has_isolation = report.has_isolation
        self._note_deaths(self.membership.note_report(report, socket))
        self._place_held()
        if not report.has_exited:
            return False
        process = self.membership.process_named(report.incarnation)
        return not any(process in one.processes.values() for one in self.tries.on({report.location}))

    def check(self, is_connected: Callable[[bytes], bool], is_reachable: Callable[[str], bool]) -> None:
        """Look for dead executors, and apply all time-outs."""
        for location in sorted(self.membership.find_deaths(is_connected, is_reachable)):
            process = self.membership.process_at(location)
            if process is None:
                _log.warning("the executor %s is dead", location)
            else:
                self._note_deaths([process])
        self.rescue.check()
        self._place_held()
        while self._unreported and self._unreported[0][0] <= self._clock():
            placed = self._unreported.popleft()[1]
            # Such a sink never tells the end of a call.
            if self.membership.process_at(placed.sink_location) is None:
                self._end_unheard(placed.name)
        self.admission.expire()
        self.barrier.expire()
        self._advance_cancellations()

    def _end_unheard(self, try_name: str) -> None:
        self.end_try(try_name, is_heard=False)

    def _fail(self, call: Any, context: CallContext, why: str) -> None:
        call.move_to(CallState.FAILED)
        call.error = CallError.of(why, context.retry.is_in_doubt)
        self.failures.append(Failure(call, context, why))

    def _end_cancelled(self, call: Any, context: CallContext) -> None:
        self._fail(call, context, CANCELLED)

    def _advance_cancellations(self) -> None:
        """Only the sink of a placed try can promise that it will not commit, so it gets a roll call."""
        self._cancelling = [call for call in self._cancelling if call.state is not CallState.ENDED]
        for call in [call for call in self._cancelling if not call.may_have_committed]:
            if call.state in WAITING:
                self.admission.withdraw(call)
                self._end_cancelled(call, call.context)
            elif call.try_name in self.tries.running:
                self.rescue.roll_calls.hurry([self.tries.running[call.try_name]])

    def _note_deaths(self, processes: List[Process]) -> None:
        for process in processes:
            fate = "has exited" if process.is_orderly else "is dead"
            _log.warning("the executor %s %s", process.location, fate)
        self.rescue.note_deaths(processes)

    def _place_held(self) -> None:
        held, self._held = self._held, []
        for placed, schedules in held:
            self.place(placed, schedules)

    def _start(self, placed: Try) -> None:
        placed.started_at = self._clock()
        after = self.barrier.tokens_for_start()
        self.outbox.append((placed.endpoint, placed.call.start_message(placed, after)))
        self.rescue.roll_calls.add(placed)

    def _recall(self, calls: Sequence[Call], reserved: Sequence[int]) -> None:
        by_executor: Dict[str, List[str]] = {}
        for call in calls:
            for location in call.executors:
                by_executor.setdefault(location, []).append(call.try_name)
        self.recalls += [
            (where, control.Recall(names, reserved)) for where, names in by_executor.items()
        ]

    def _retry(self, call: Any, failed: CallContext, why: str) -> None:
        try:
            context = self._retries.next_try(
                failed, TrySummary(), call.label(failed), why, self._wall_clock()
            )
        except Refused as error:
            self.give_up(call, failed, str(error))
        else:
            self.admission.retry(call, context)
