"""All that a scheduler decides, without I/O: events come in as calls, and messages go out in lists."""

import logging
from collections import deque
from typing import Any, Callable, Deque, Dict, List, NamedTuple, Optional, Sequence, Set, Tuple

from .._protocol import control
from .._protocol.call_context import CallContext
from .._protocol.errors import Refused
from .._protocol.retry_policy import RetryPolicy
from .._protocol.session_tokens import HELD_S
from .._protocol.try_summary import UNKNOWN_KEYS, TrySummary
from .admission.admission import Admission, Limits
from .admission.call import Call, Clock
from .commit_barrier import CommitBarrier, Held
from .membership import Membership
from .recent_writes import RecentWrites
from .tries import Message, Tries, Try

#: A try counts as ended after this time if its sink does not know this scheduler.
_UNTOLD_END_S = 10.0
#: A function that asks for the token of a commit waits until the commit is this old. It then reads the
#: store's log instead, which makes it wait for all commits in flight on its sidecar.
_AWAITED_S = 0.25
_log = logging.getLogger("aft_cloudburst")


class Failure(NamedTuple):
    """A call that the scheduler itself must answer with an error. `Admission.end` must follow."""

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
        self.recent_writes = RecentWrites(clock)
        self.tries = Tries()
        #: Whether the store has update-atomic, by the last report of an executor.
        self.has_isolation = False
        #: The try that runs on each executor, if its call has met a death before.
        self._watched: Dict[str, str] = {}
        #: The tries that wait for the first report of an executor, with their schedules.
        self._held: List[Tuple[Try, Sequence[Message]]] = []
        #: The tries whose sink does not know this scheduler, each with the time of its assumed end.
        self._unreported: Deque[Tuple[float, Try]] = deque()
        #: The tries whose last executor has died, and whose committer may still end them.
        self._with_committer: Dict[str, Try] = {}
        #: What to send: to Cloudburst's ports, to the heartbeats of executors, and to their links.
        self.outbox: List[Message] = []
        self.recalls: List[Tuple[str, control.Recall]] = []
        self.sessions: List[Tuple[Question, Sequence[str]]] = []
        self.failures: Deque[Failure] = deque()

    def place(self, placed: Try, schedules: Sequence[Message]) -> None:
        """Start a try for which Cloudburst has chosen executors."""
        executors = set(placed.locations.values())
        if not self.membership.dead.isdisjoint(executors):
            self.retry_unplaced(placed.call)
            return
        for location in executors:
            self.membership.expect(location)
        # Before an executor's first report, its death or restart would lose the try unnoticed.
        if self.membership.awaits_report(executors):
            self._held.append((placed, schedules))
            return
        tells_end = self.membership.socket_of(placed.sink_location) is not None
        if not tells_end:
            self._unreported.append((self._clock() + _UNTOLD_END_S, placed))
        self.tries.running[placed.name] = placed
        self.admission.place(placed.call, placed.name, executors, tells_end)
        self.outbox += schedules
        # Branches agree most easily if no commit has to be added to the versions from their start.
        if placed.context.shape.has_branches:
            held = Held(placed, self.barrier.writers_of([UNKNOWN_KEYS]), HELD_S)
            if self.barrier.must_wait(held):
                self.barrier.hold(held)
                return
        self._start(placed)

    def retry_unplaced(self, call: Any) -> None:
        """Count it as a failed try that a call has found no executors."""
        self._retry(call, call.context, "no living executor can take the call")

    def give_up(self, call: Any, context: CallContext, why: str) -> None:
        """Let the main loop answer a call with an error."""
        # An executor that only seems dead can commit for as long as the id has no outcome.
        may_commit = context.retry.failures and context.ids.transaction_id
        self.failures.append(
            Failure(call, context.with_retry(is_in_doubt=True) if may_commit else context, why)
        )

    def start_due(self) -> None:
        """Start the tries and answer the questions that have waited for commits."""
        for subject, names, _ in self.barrier.take_due():
            if isinstance(subject, Question):
                self.sessions.append((subject, self.barrier.tokens_after(names)))
            elif not subject.is_abandoned:
                self._start(subject)

    def ask_for_session(self, question: Question, digests: Sequence[int]) -> None:
        """Let `start_due` answer with the tokens of the commits that write these keys."""
        self.barrier.hold(Held(question, self.barrier.writers_of(digests), _AWAITED_S))

    def decide(self, name: bytes, intent: control.Intent, socket: Optional[bytes] = None) -> bytes:
        """Answer a sink that is about to end its call. ``socket`` is that of the announcement."""
        self.barrier.announce(name, intent.written)
        if self.tries.is_abandoned(intent.try_name):
            return control.ABANDONED
        placed = self.tries.running.get(intent.try_name)
        if intent.takes_turns and intent.written:
            # Only the scheduler of a try knows its start.
            started_at = placed.started_at if placed else float("inf")
            conflict = self.admission.reservations.conflict_of(intent.written, intent.ticket)
            conflict = conflict or self.recent_writes.admit(name, intent, started_at)
            if conflict is not None:
                return conflict.encode()
        if placed is None:
            return b""
        placed.commit_id = intent.commit_id
        placed.response = intent.response
        placed.committer = socket
        return control.GRANTED

    def note_outcome(self, name: bytes, token: bytes, ended_try: str) -> bool:
        """Take the outcome of a commit. Returns whether that commit was announced."""
        was_announced = self.barrier.note_outcome(name, token)
        self.recent_writes.end(name, has_committed=bool(token))
        if ended_try:
            self.end_try(ended_try, has_committed=True)
        return was_announced

    def end_try(self, try_name: str, has_committed: bool = False) -> None:
        """Forget a call whose try has answered the caller."""
        placed = self.tries.end(try_name, has_committed)
        if placed is not None:
            self.admission.end(placed.call)

    def hand_back(self, asked: CallContext) -> Optional[CallContext]:
        """Take a sink's request for the next try. Returns its context if the call is unknown here."""
        placed = self.tries.running.get(asked.ids.try_name)
        context = self.tries.hand_back(asked)
        if placed is None or context is None:
            return context
        self._recall(self.admission.retry(placed.call, context), context.retry.reserved)
        return None

    def take_back(self, try_name: str) -> None:
        """Take a recalled try, of which no function has run."""
        placed = self.tries.running.pop(try_name, None)
        if placed is not None:
            self.admission.take_back(placed.call)

    def suspend(self, try_name: str, keys: Sequence[str]) -> None:
        """Take note of the references that a try waits for. Without any, it goes on."""
        placed = self.tries.running.get(try_name)
        if placed is not None:
            self.admission.suspend(placed.call, keys)

    def note_blocked(self, location: str) -> None:
        """Take note that a function occupies an executor while it waits for another one."""
        self.admission.note_blocked(location, [placed.call for placed in self.tries.on({location})])

    def note_running(self, location: str, try_name: str) -> None:
        """Take note of the try that would be the cause if an executor died now."""
        self._watched[location] = try_name

    def note_report(self, report: control.Report, socket: bytes) -> None:
        """Take an executor's sign of life."""
        if report.has_sidecar:
            self.has_isolation = report.has_isolation
        if self.membership.note_report(report.location, socket, report.has_sidecar):
            self._rescue_calls({report.location})
        self._place_held()

    def check(self, is_connected: Callable[[bytes], bool], is_reachable: Callable[[str], bool]) -> None:
        """Look for dead executors, and apply all time-outs."""
        died = self.membership.find_deaths(is_connected, is_reachable)
        for location in sorted(died):
            _log.warning("the executor %s is dead", location)
        if died:
            self._rescue_calls(died)
        self._follow_committers(is_connected)
        self._place_held()
        while self._unreported and self._unreported[0][0] <= self._clock():
            placed = self._unreported.popleft()[1]
            # Such a sink never tells the end of a call.
            if self.membership.socket_of(placed.sink_location) is None:
                self.end_try(placed.name)
        self.admission.expire()
        self.barrier.expire()

    def _place_held(self) -> None:
        held, self._held = self._held, []
        for placed, schedules in held:
            self.place(placed, schedules)

    def _start(self, placed: Try) -> None:
        placed.started_at = self._clock()
        after = self.barrier.tokens_for_start()
        self.outbox.append((placed.endpoint, placed.call.start_message(placed, after)))

    def _recall(self, calls: Sequence[Call], reserved: Sequence[int]) -> None:
        by_executor: Dict[str, List[str]] = {}
        for call in calls:
            for location in call.executors:
                by_executor.setdefault(location, []).append(call.try_name)
        self.recalls += [
            (where, control.Recall(names, reserved)) for where, names in by_executor.items()
        ]

    def _rescue_calls(self, died: Set[str]) -> None:
        """End the tries of executors that have died or restarted."""
        were_running = {self._watched.pop(location, "") for location in died}
        for placed in self.tries.on(died):
            # Before a call's first death, nothing tells whether it runs or stands in a queue.
            may_have_run = not placed.context.retry.deaths or placed.name in were_running
            placed.is_suspect = placed.is_started and may_have_run
            placed.status.has_failed = True
            self.outbox += placed.call.bypass(placed, died)
            # A living sink decides about a running try itself. One that does not know this scheduler
            # may have answered the caller long ago.
            is_sink_known = self.membership.socket_of(placed.sink_location) is not None
            if placed.sink_location in died and placed.committer is not None:
                self._with_committer[placed.name] = placed
            elif (placed.sink_location in died and is_sink_known) or not placed.is_started:
                self._take_over(placed)

    def _follow_committers(self, is_connected: Callable[[bytes], bool]) -> None:
        """Take over a try only when its committer has gone, too. Otherwise both would answer."""
        for name, placed in list(self._with_committer.items()):
            if name not in self.tries.running:
                del self._with_committer[name]
            elif not (placed.committer and is_connected(placed.committer)):
                del self._with_committer[name]
                self._take_over(placed)

    def _take_over(self, abandoned: Try) -> None:
        """Run the call of a dead executor again if that is safe, or else answer it."""
        self.tries.abandon(abandoned)
        why = "an executor of the call has died"
        context = abandoned.context_of_successor()
        if context is None:
            self.failures.append(
                Failure(abandoned.call, abandoned.context.with_retry(is_in_doubt=True), why)
            )
        else:
            self._retry(abandoned.call, context, why)

    def _retry(self, call: Any, failed: CallContext, why: str) -> None:
        try:
            context = self._retries.next_try(
                failed, TrySummary(), call.label(failed), why, self._wall_clock()
            )
        except Refused as error:
            self.give_up(call, failed, str(error))
        else:
            self.admission.retry(call, context)
