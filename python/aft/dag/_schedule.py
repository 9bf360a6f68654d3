"""Runs the calls of one try at a plan.

A schedule starts each call when its inputs are there, and tracks which branches are joined. All of this
runs in the thread of the plan, so there are no locks.

If parallel calls would lose an update, they run again serially. A plan may act on a call as soon as it
knows that the call has ended, and may undo what it has set up for the call. So the schedule looks for
overlaps before `gather` returns, or before `call` does if the function has run in the plan's thread. It
then replays only calls that the plan has not gathered.

If that is not enough, the plan has to be called again. Only if the plan has used its input up are all
calls replayed instead, which requires that each value that the plan has seen comes out the same.
"""

from __future__ import annotations

import contextvars
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from queue import Empty, SimpleQueue
from typing import Any

from aft import _telemetry
from aft._flows.attempts.key_uses import KeyUses
from aft._flows.base import dag_tries
from aft._flows.base.confirmation import is_decision
from aft._flows.base.retries import needs_serial_run
from aft._flows.base.session import Session, telling
from aft._functions import calls
from aft._protocol.sidecar import is_guarded
from aft.client import Client
from aft.dag._autonomous_commits import AutonomousCommits
from aft.dag._branches import Branch, Call, history, latest, replaced, with_values
from aft.dag._contents import Contents
from aft.dag._inputs import InputUsedUp, PlanInput, SharedInput, attributes_of_input
from aft.dag._joins import Joins, tokens_of
from aft.dag._platforms import Platform
from aft.dag._reruns import Reruns
from aft.dag._rivals import Rivals, serial_prefix
from aft.dag._serial_runs import SerialRun
from aft.dag._tasks import (
    AnyFunction,
    FunctionLost,
    Reads,
    RemoteTraceback,
    Reply,
    Task,
    UnjoinedBranch,
    is_in_function,
    name_of,
    runs_in_thread,
)
from aft.errors import Conflict, InvalidRequest, quoted
from aft.policy import Level
from aft.results import Uncommitted
from aft.tokens import Token

CALLS_MAX = 10_000
"""How many calls one try at a plan may make."""

REPETITIONS_MAX = 10
"""If the last call has lost this often alone, its tokens may be the cause: the plan runs again."""

NAMED_MAX = 5
"""How many branches an error names."""

RECHECKED_MAX = 4
"""How many branches of earlier gathers are joined in the check of a gather, beside its rivals."""

_NO_CALL = 1
"""The bits of a set that has only the start of the transaction."""

_current: contextvars.ContextVar[Schedule] = contextvars.ContextVar("aft.dag.schedule")


class Schedule:
    """The calls of one try at a plan."""

    def __init__(
        self,
        client: Client[Any],
        begin: Callable[[], tuple[Token, str]],
        on: Platform,
        timeout_s: float,
        reruns: Reruns,
        reads: Reads,
        level: Level | None,
    ) -> None:
        self._client = client
        #: The level that the plan or its client names.
        self._level = level
        #: Begins an attempt, and gives its token and the transaction id.
        self._begin = begin
        token, self._id = begin()
        self._reads: Reads = reads
        self._input = SharedInput()
        self._plan_input: PlanInput | None = None
        self._joins = Joins(client, token)
        self._rivals = Rivals()
        self._serial_run = SerialRun()
        #: The bits of the calls that the plan has waited for, and of their ancestors.
        self._gathered = _NO_CALL
        #: The bits of the calls whose parallel runs the serial rerun has kept.
        self._kept = _NO_CALL
        #: How many calls the plan has made before it first waited, and how many it has to make.
        self.first_calls = 0
        self._first_calls_min = 0
        self._has_unchecked_call = False
        self._repetitions = 0
        #: The token of the first step. Its attempt id is the same in all functions.
        self.first = token
        #: The bits of the calls that come before or after each other call so far.
        self._without_siblings = 0
        #: The bits of the calls that come before each call that the plan can still make.
        self._awaited = 0
        #: The plan's value with its branches, in a list. Empty until all calls have ended.
        self._returned: list[Any] = []
        #: What the plan and its ended calls have committed by themselves.
        self._commits = AutonomousCommits(client)
        self._reruns = reruns
        self._platform = on
        self._timeout_s = timeout_s
        self._calls = [Call(0, lambda: None, uses=KeyUses(), token=token)]
        #: The last calls that the plan has joined. Each new call continues them.
        self._joined = self._calls[:]
        #: In a serial run: the calls that the next one continues.
        self._tail = self._calls[:]
        #: The calls whose discarded runs are still in progress.
        self._discarded: set[Call] = set()
        #: The started calls with their futures and deadlines, the earliest first.
        self._running: dict[Call, tuple[Future[Reply], float]] = {}
        self._ended: SimpleQueue[tuple[Call, Future[Reply]]] = SimpleQueue()
        self._failure: BaseException | None = None

    @property
    def is_serial(self) -> bool:
        """Whether the calls run one at a time, in the order in which the plan has made them."""
        return self._reads == "row"

    @property
    def is_wholly_serial(self) -> bool:
        """Whether that holds for all calls, so that no serial rerun could change anything."""
        return self.is_serial and self._kept == _NO_CALL

    @property
    def has_shrunk_argument(self) -> bool:
        """Whether the plan has removed items from a collection that it has got as an argument."""
        return self._plan_input is not None and self._plan_input.has_shrunk_argument()

    @staticmethod
    def current() -> Schedule:
        """Give the schedule of the plan that runs in this context, or raise."""
        schedule = _current.get(None)
        if schedule is None or is_in_function.get():
            raise InvalidRequest(
                "only a plan can call and gather, in the thread of aft.dag.run; "
                "a function calls another one directly, with its transaction"
            )
        return schedule

    def run(self, plan: Callable[..., Any], args: tuple[Any, ...], calls_min: int) -> Uncommitted[Any]:
        """Run the plan. Returns its value and the tokens of the branches to commit.

        Raises `InputUsedUp` if the plan makes fewer than ``calls_min`` calls before it first waits.
        """
        self._plan_input = PlanInput(plan, args)
        self._first_calls_min = calls_min
        outer = _current.set(self), is_in_function.set(False)
        try:
            with telling(self._note_commit):
                returned = calls.call_function(lambda: plan(*args))
            self._join(self._calls_in(returned), has_returned=True)
            self._check_all_joined()
            self._returned = [returned]
            return self._uncommitted()
        finally:
            _current.reset(outer[0])
            is_in_function.reset(outer[1])
            self._cancel_running()

    def _uncommitted(self) -> Uncommitted[Any]:
        return Uncommitted(with_values(self._returned[0]), self._joins.few_tokens_of(self._joined))

    def _cancel_running(self) -> None:
        for future, _ in self._running.values():
            future.cancel()

    def _note_commit(self, commit: bytes | None, session: Session) -> None:
        # A function in the plan's thread reports its commits in its reply.
        if not is_in_function.get():
            self._commits.note(commit, session)

    def repeat_last_call(self, error: BaseException | None) -> Uncommitted[Any] | None:
        """Cure a failed commit by another run of the last call. ``None`` if the plan must run again."""
        last = self._calls[-1]
        if not self._may_repeat(last, error):
            return None
        self._repetitions += 1
        # If the call fails, nothing is left to repeat or to replay.
        returned = self._returned.pop()
        last.token = None
        last.runs = 0
        self._advance(lambda: self._start_if_ready(last))
        self._advance(lambda: self._wait_for([last]))
        self._returned = [returned]
        if last.seen is not None and last.value is not None:
            return None
        return Uncommitted(with_values(returned), tokens_of([last]))

    def _may_repeat(self, last: Call, error: BaseException | None) -> bool:
        is_culprit = isinstance(error, Conflict) and error._culprit == last.number
        if not (self._returned and is_culprit) or self._repetitions >= REPETITIONS_MAX:
            return False
        # The plan may have acted on a value that another run would not give.
        if last.seen is not None and last.value is not None:
            return False
        # The plan's own value may rest on what the first run has left in an object or a file.
        if last.seen is not None and self._returned[0] is not None:
            return False
        # In this process, the first run may have changed an argument, or used an iterator up.
        given = last.given
        return given is not None and given.is_complete and given.matches(with_values(last.arguments))

    def replay(self, *, is_used_up: bool = False) -> Uncommitted[Any] | None:
        """Run the calls of a plan that has returned again, serially. ``None`` if the plan must run.

        ``is_used_up``: another call of the plan has shown that its input is gone.
        """
        if not self._returned:
            return None
        # If a call fails, nothing is left to repeat or to replay.
        returned = self._returned.pop()
        kept = self._kept_after_return
        try:
            if not (self._replay_all() if is_used_up else self._cure_overlap(kept())):
                self._returned = [returned]
                return None
            self._act_or_replay(lambda: self._wait_for(self._calls), kept, is_replay=True)
            self._returned = [returned]
            return self._uncommitted()
        except Conflict as conflict:
            if not needs_serial_run(conflict):
                raise
            return None
        finally:
            self._cancel_running()

    def _kept_after_return(self) -> int:
        """Give the calls that may rest on something that the plan has undone by its return."""
        return self._gathered | history(one for one in self._calls if one.is_inline)

    def _cure_overlap(self, kept: int) -> bool:
        """Begin a serial rerun that keeps some calls if it can. Returns whether the plan can go on."""
        if self._can_keep(kept):
            self._begin_serially(kept)
            return True
        return self._has_used_input_up() and self._replay_all()

    def _can_keep(self, kept: int) -> bool:
        others = [one for one in self._calls if not kept >> one.number & 1]
        # Without the keys of a kept call, nothing would show that a replayed call loses its update.
        are_known = all(one.uses is not None for one in self._calls if kept >> one.number & 1)
        has_input = self._input.is_intact(others) and not self._input.have_common_stream(others)
        return not self.is_serial and bool(others) and are_known and has_input

    def _replay_all(self) -> bool:
        """Begin a serial rerun of all calls, also of those that the plan has gathered."""
        can_compare = all(one.seen is None or one.seen.is_complete for one in self._calls)
        if self.is_wholly_serial or not can_compare or not self._input.is_intact(self._calls):
            return False
        self._begin_serially(_NO_CALL)
        return True

    def _begin_serially(self, kept: int) -> None:
        """Discard the runs of all but the kept calls, and put each call behind those before it."""
        # A run that cannot be cancelled may still change its arguments, so the next run waits for it.
        self._running = {one: run for one, run in self._running.items() if not run[0].cancel()}
        self._discarded = set(self._running)
        if kept == _NO_CALL:
            self.first, self._id = self._begin()
            self._calls[0].token = self.first
            self._joins = Joins(self._client, self.first)
        elif (dag := dag_tries.current()) is not None:
            # The reads of discarded runs are no reasons of a later error.
            dag.note_beginning(self.first.attempt)
        self._input.begin_replay()
        self._reads = "row"
        self._kept = kept
        self._serial_run = SerialRun(one for one in self._calls if kept >> one.number & 1)
        self._without_siblings = ((1 << len(self._calls)) - 1) & ~kept
        self._tail = []
        for one in self._calls:
            one.children = []
            if kept >> one.number & 1:
                self._tail.append(one)
                continue
            self._put_last(one)
            for parent in one.parents:
                parent.children.append(one)
            one.is_replayed = True
            one.runs = 0
            one.token = None

    def _put_last(self, call: Call) -> None:
        call.parents = latest(self._tail)
        call.is_serial = True
        self._tail = [call]

    def reasons_of(self, error: BaseException) -> tuple[Token, ...]:
        """Give the guarded branches on which an error of the plan itself rests."""
        # The worker of a function has confirmed the error of that function.
        if error is self._failure or not is_decision(error, self._id):
            return ()
        is_raised = any(token.isolation != "read-atomic" for token in tokens_of(self._joined))
        has_reasons = is_raised or is_guarded(self._level, self._client._driver.transport)
        return self._joins.few_tokens_of(self._joined) if has_reasons else ()

    def add(self, function: AnyFunction, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Branch[Any]:
        """Add a call, and start it if its inputs are there."""
        if len(self._calls) > CALLS_MAX:
            raise InvalidRequest(f"a plan may make at most {CALLS_MAX} calls", self._id)
        # A copy, since the plan may change a list before the call starts.
        arguments = replaced((args, kwargs), lambda branch: branch)
        parents = latest([*self._joined, *self._calls_in(arguments)])
        added = Call(len(self._calls), function, arguments, parents, ancestors=history(parents))
        if self.is_serial:
            self._put_last(added)
        self._without_siblings &= added.ancestors
        if self.is_serial or added.ancestors.bit_count() == added.number:
            self._without_siblings |= 1 << added.number
        self._calls.append(added)
        for parent in added.parents:
            parent.children.append(added)
        self.first_calls += not self._awaited
        self._advance(lambda: self._start_if_ready(added))
        if added.is_inline and added.rivals:
            self._check_inline(added)
        return Branch(self, added)

    def _check_inline(self, ended: Call) -> None:
        """Cure an overlap of a call that has just run in this thread, before the plan goes on."""

        def kept() -> int:
            # The plan has gone on from the earlier calls, so they run again only if they have to.
            return self._gathered | serial_prefix(self._calls[:-1], self._gathered)

        self._advance(lambda: self._check([ended, *ended.rivals]), kept)
        if ended.rivals == [ended]:
            ended.rivals = []

    def _check(self, ended: list[Call]) -> None:
        if not self.is_serial:
            self._joins.check(latest(ended))

    def gather(self, given: Any) -> Any:
        """Give the plan the values of branches."""
        gathered = self._calls_in(given)
        self._join(gathered, has_returned=False)
        self._gathered |= history(gathered)
        for one in gathered:
            one.seen = one.seen or Contents(one.value)
        return with_values(given)

    def _join(self, awaited: list[Call], has_returned: bool) -> None:
        """Wait for calls, and let all later calls continue them."""
        is_first_wait = not self._awaited and (has_returned or bool(awaited))
        self._awaited |= history(awaited)

        def wait() -> None:
            if is_first_wait:
                self._check_has_input()
            self._wait_for(awaited)
            # After the plan's return, the commit does this check.
            if not has_returned:
                self._check_gathered(awaited)

        self._advance(wait, self._kept_after_return if has_returned else None)
        self._joined = _one_for_each_token(latest([*self._joined, *awaited]))

    def _check_gathered(self, awaited: list[Call]) -> None:
        if not self.is_serial:
            if rivals := self._rivals_among(history(awaited) & ~self._gathered):
                self._check([*self._joined[-RECHECKED_MAX:], *awaited, *rivals])
        # A kept call may still overlap. A plan that cannot be called again is best replayed right now.
        elif not self.is_wholly_serial and self._has_used_input_up():
            self._joins.check(latest([*self._joined, *awaited]))

    def _has_used_input_up(self) -> bool:
        return self._plan_input is not None and self._plan_input.is_used_up()

    def _rivals_among(self, bits: int) -> list[Call]:
        rivals = []
        while bits:
            number = bits.bit_length() - 1
            rivals += self._calls[number].rivals
            bits ^= 1 << number
        return rivals

    def _check_has_input(self) -> None:
        # The plan has got no value yet, so the serial order cannot be why it makes fewer calls.
        if self.first_calls < self._first_calls_min:
            raise InputUsedUp(
                f"the plan was called again for a serial rerun, and has made {self.first_calls} calls "
                f"where it first made {self._first_calls_min}",
                self._id,
            )

    def _advance(self, action: Callable[[], None], kept: Callable[[], int] | None = None) -> None:
        """Start, await or check calls. The first failure that no rerun cures is final.

        ``kept`` gives the calls that a serial rerun leaves alone. The default is the gathered ones.
        """
        if self._failure is not None:
            raise self._failure
        try:
            self._act_or_replay(action, kept or (lambda: self._gathered))
        except BaseException as error:
            self._failure = error
            raise

    def _act_or_replay(
        self, action: Callable[[], None], kept: Callable[[], int], is_replay: bool = False
    ) -> None:
        # This ends, because a schedule becomes serial once in part, and once as a whole.
        while True:
            try:
                if is_replay:
                    self._start_replay()
                action()
                while not self._ended.empty():
                    self._receive()
                return
            except Conflict as conflict:
                if not (needs_serial_run(conflict) and self._cure_overlap(kept())):
                    raise
            self._reruns.replays += 1
            is_replay = True

    def _start_replay(self) -> None:
        replayed = [one for one in self._calls if one.is_replayed]
        gathered = [one for one in replayed if self._gathered >> one.number & 1]
        attributes = Contents(attributes_of_input(gathered))
        self._start_if_ready(replayed[0])
        # The plan must not go on from values that it would no longer get, or find in an object.
        self._wait_for(gathered)
        if not attributes.matches(attributes_of_input(gathered)):
            raise self._replay_differs(gathered[-1], "or an earlier call has changed an object")

    def _calls_in(self, given: Any) -> list[Call]:
        found: list[Branch[Any]] = []
        replaced(given, found.append)
        for branch in found:
            if branch._schedule is not self:
                raise InvalidRequest(f"{branch!r} belongs to another DAG or an earlier try", self._id)
        return [branch._call for branch in found]

    def _start_if_ready(self, waiting: Call) -> None:
        if waiting.token is not None or waiting in self._running:
            return
        # The last parent usually ends last, so a wide join is checked in few steps.
        if any(parent.token is None for parent in reversed(waiting.parents)):
            return
        self._prepare_input(waiting)
        args, kwargs = with_values(waiting.arguments)
        tokens, number = self._joins.few_tokens_of(waiting.parents), waiting.number
        has_no_siblings_yet = self._without_siblings >> number & 1
        if has_no_siblings_yet and not waiting.children and not waiting.runs:
            waiting.given = Contents((args, kwargs))
        # Until the plan waits for a call, its next line may start a sibling.
        is_alone = has_no_siblings_yet and self._awaited >> number & 1
        reads: Reads = "alone" if is_alone and not self.is_serial else self._reads
        task = Task(
            waiting.function,
            args,
            kwargs,
            tokens,
            number,
            self._timeout_s,
            reads,
            self._commits.token(),
            self._commits.needs_fresh_reads,
        )
        waiting.runs += 1
        future = self._submit(waiting, task)
        self._running[waiting] = future, time.monotonic() + self._timeout_s
        ended = self._ended
        future.add_done_callback(lambda _: ended.put((waiting, future)))

    def _submit(self, call: Call, task: Task) -> Future[Reply]:
        if call.context is not None:
            return call.context.copy().run(self._platform.start, task)
        call.context = contextvars.copy_context()
        runs_before = runs_in_thread.count
        future = self._platform.start(task)
        call.is_inline = runs_in_thread.count > runs_before
        return future

    def _prepare_input(self, starting: Call) -> None:
        """Note where the streams of a call stand, or rewind them for its replay."""
        begins_replay = starting.is_replayed and not starting.runs
        if begins_replay and not self._input.rewind(starting):
            raise self._replay_differs(starting, "has used its input up")
        if not starting.shared and not self.is_wholly_serial:
            self._input.note(starting)

    def _replay_differs(self, call: Call, why: str) -> Conflict:
        """Make the error after which the plan is called again, and runs its calls serially."""
        error = Conflict(f"{_label(call)} cannot be replayed, because it {why}", self._id)
        error.reason = "needs_row"
        return error

    def _wait_for(self, calls: Iterable[Call]) -> None:
        for one in calls:
            while one.token is None:
                self._receive()

    def _receive(self) -> None:
        """Wait for the next reply, and start the calls that have waited for it."""
        earliest, (awaited, deadline) = next(iter(self._running.items()))
        try:
            ended, future = self._ended.get(timeout=max(deadline - time.monotonic(), 0))
        except Empty:
            why = (
                f"{name_of(earliest.function)} gave no reply within timeout={self._timeout_s:g} seconds"
            )
            del self._running[earliest]
            awaited.cancel()
            if earliest in self._discarded:
                self._replace_discarded(earliest)
            else:
                self._run_again(earliest, FunctionLost(why, self._id))
            return
        # The late reply of a run that has timed out is not taken, so that run has no effect.
        if ended not in self._running or self._running[ended][0] is not future:
            return
        del self._running[ended]
        try:
            # The side commits of a function that has failed stay, too.
            self._commits.add(future.result()._after, future.result()._fresh)
            reply = _without_error(future.result())
        except Exception as error:
            if ended not in self._discarded:
                self._run_again(ended, error)
                return
        if ended in self._discarded:
            self._replace_discarded(ended)
        else:
            self._take(ended, reply)

    def _replace_discarded(self, call: Call) -> None:
        self._discarded.remove(call)
        if not self._input.is_intact([call]):
            raise self._replay_differs(call, "has changed its input")
        self._start_if_ready(call)

    def _take(self, ended: Call, reply: Reply) -> None:
        ended.uses = reply._uses
        if self.is_serial:
            self._check_serial_run(ended)
        elif reply.token is not None:
            # Above read-atomic, the commit validates the reads instead.
            may_read_old = self._reads == "moment" and reply.token.isolation == "read-atomic"
            ended.rivals = self._rivals.add(ended, may_read_old)
        # The later calls may rest on this value, so they must not start if it has changed.
        if ended.is_replayed and ended.seen is not None and not ended.seen.matches(reply.value):
            raise self._replay_differs(ended, "returns another value than the plan has got")
        ended.is_replayed = False
        ended.value, ended.token = reply.value, reply.token
        for child in ended.children:
            self._start_if_ready(child)

    def _check_serial_run(self, ended: Call) -> None:
        """Refuse an update that is lost although the calls run serially."""
        if ended.uses is None:
            if not self._has_unchecked_call:
                _telemetry.logger().warning(
                    "the calls of a plan overlap and may lose an update: the reply of %s lacks its keys",
                    name_of(ended.function),
                )
            self._has_unchecked_call = True
            return
        if self._serial_run.rests_on_stale_read(ended.number, ended.ancestors, ended.uses):
            raise self._replay_differs(ended, "rests on a read that has missed a parallel write")
        lost = self._serial_run.add(ended.number, ended.ancestors, ended.uses)
        if lost is None:
            return
        key, writer = lost
        both = f"{_label(self._calls[writer])} and {_label(ended)}"
        why = f"the parallel functions {both} change the key {quoted(key)}"
        error = Conflict(f"{why}, and an earlier function has read it for the second", self._id)
        error.reason = "parallel_writes"
        error.key = key
        error.hint = "nothing took effect: read and write the key in one function, or use txn.add"
        raise error

    def _run_again(self, failed: Call, error: Exception) -> None:
        """Start a call again with the same tokens, or raise its error."""
        if not self._reruns.wait_for_rerun(self._id, failed.runs, error):
            raise error
        self._start_if_ready(failed)

    def _check_all_joined(self) -> None:
        joined = history(self._joined)
        left = latest(one for one in self._calls if not joined >> one.number & 1)
        if not left:
            return
        # Only the reply tells the node. An error of the function comes first.
        self._advance(lambda: self._wait_for(left))
        named = [f"{_label(one)} on node {tokens_of([one])[0].node}" for one in left[:NAMED_MAX]]
        more = f" and {len(left) - NAMED_MAX} more" if len(left) > NAMED_MAX else ""
        why = f"the DAG was not committed, since a branch was joined nowhere: {', '.join(named)}{more}"
        raise UnjoinedBranch(why, self._id)


def _without_error(reply: Reply) -> Reply:
    if reply.error is None:
        return reply
    if reply.error.__traceback__ is None and reply.traceback:
        raise reply.error from RemoteTraceback(f"\n{reply.traceback}")
    raise reply.error


def _label(call: Call) -> str:
    return f"{name_of(call.function)} (call {call.number})"


def _one_for_each_token(ended: list[Call]) -> list[Call]:
    """Let one call stand for all ended calls with its token, so that later calls have few parents."""
    kept: dict[Token | None, Call] = {}
    for one in ended:
        first = kept.setdefault(one.token, one)
        if first is not one:
            first.ancestors |= history([one])
    return list(kept.values())
