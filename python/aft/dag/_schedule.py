"""Runs the calls of one try at a plan.

A schedule starts each call when its inputs are there, and tracks which branches are joined. All of this
runs in the thread of the plan, so there are no locks.

If parallel calls would lose an update, the schedule replays them serially in a new attempt. The plan is
not called again for that, since it may have used its input up. This is right as long as each value that
the plan has seen comes out the same.
"""

from __future__ import annotations

import contextvars
import functools
import itertools
import operator
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from queue import Empty, SimpleQueue
from typing import Any

from aft import _telemetry
from aft._flows.base.confirmation import is_decision
from aft._flows.base.retries import needs_serial_run
from aft._flows.base.session import Session, telling
from aft._functions import calls
from aft.client import Client
from aft.dag._autonomous_commits import AutonomousCommits
from aft.dag._branches import Branch, Call, replaced, with_values
from aft.dag._contents import Contents
from aft.dag._inputs import SharedInput
from aft.dag._platforms import Platform
from aft.dag._reruns import Reruns
from aft.dag._serial_runs import SerialRun
from aft.dag._tasks import (
    TOKEN_CHARS,
    AnyFunction,
    FunctionLost,
    Reads,
    RemoteTraceback,
    Reply,
    Task,
    UnjoinedBranch,
    in_trace,
    is_in_function,
    name_of,
)
from aft.errors import Conflict, InvalidRequest, quoted
from aft.results import Uncommitted
from aft.tokens import Token, is_sealed

CALLS_MAX = 10_000
"""How many calls one try at a plan may make."""

REPETITIONS_MAX = 10
"""If the last call has lost this often alone, its tokens may be the cause: the plan runs again."""

NAMED_MAX = 5
"""How many branches an error names."""

JOINED_MAX = 16
"""The most tokens that a function gets. The plan merges more, so that events stay small."""

MERGED_BYTES_MAX = 1 << 20
"""The plan merges tokens of about this total size in one request."""

_current: contextvars.ContextVar[Schedule] = contextvars.ContextVar("aft.dag.schedule")


class _ReplayDiffers(Exception):
    """A replayed call cannot get its first input, or has given another value than the plan has seen."""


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
    ) -> None:
        self._client = client
        #: Begins an attempt, and gives its token and the transaction id.
        self._begin = begin
        token, self._id = begin()
        self._is_sealed = is_sealed(token)
        self._reads: Reads = reads
        self._input = SharedInput()
        self._is_replaying = False
        self._serial_run = SerialRun()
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
        #: The last tokens that were merged, and the result. Parallel calls often have the same parents.
        self._merged: tuple[tuple[Token, ...], tuple[Token, ...]] = ((), ())
        self._platform = on
        self._timeout_s = timeout_s
        self._calls = [Call(0, lambda: None, token=token)]
        #: The last calls that the plan has joined. Each new call continues them.
        self._joined = self._calls[:]
        #: The started calls with their futures and deadlines, the earliest first.
        self._running: dict[Call, tuple[Future[Reply], float]] = {}
        self._ended: SimpleQueue[tuple[Call, Future[Reply]]] = SimpleQueue()
        self._failure: BaseException | None = None

    @property
    def is_serial(self) -> bool:
        """Whether the calls run one at a time, in the order in which the plan has made them."""
        return self._reads == "row"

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

    def run(self, plan: Callable[[], Any]) -> Uncommitted[Any]:
        """Run the plan. Returns its value and the tokens of the branches to commit."""
        outer = _current.set(self), is_in_function.set(False)
        try:
            with telling(self._note_commit):
                returned = calls.call_function(plan)
            value = self._join(returned)
            self._check_all_joined()
            self._returned = [returned]
            return Uncommitted(value, self._few_tokens_of(self._joined))
        finally:
            _current.reset(outer[0])
            is_in_function.reset(outer[1])
            self._cancel_running()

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
        return Uncommitted(with_values(returned), _tokens_of([last]))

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

    def replay(self) -> Uncommitted[Any] | None:
        """Run the calls of a plan that has returned again, serially. ``None`` if the plan must run."""
        if not self._returned:
            return None
        returned = self._returned.pop()
        try:
            if not self._replay_calls():
                return None
        finally:
            self._cancel_running()
        self._returned = [returned]
        return Uncommitted(with_values(returned), self._few_tokens_of(self._joined))

    def _replay_calls(self) -> bool:
        """Run all calls so far serially in a new attempt. Returns whether the plan can go on."""
        can_compare = all(one.seen is None or one.seen.is_complete for one in self._calls)
        if self.is_serial or not can_compare or not self._input.is_unchanged():
            return False
        self._begin_serially()
        self._is_replaying = True
        try:
            for one in self._calls[1:2]:
                self._start_if_ready(one)
            self._wait_for(self._calls[-1:])
        except _ReplayDiffers:
            return False
        finally:
            self._is_replaying = False
        return True

    def _begin_serially(self) -> None:
        """Forget the runs so far, and put each call behind the one before it."""
        self._cancel_running()
        self._running = {}
        # Late replies of the earlier attempt go to the old queue.
        self._ended = SimpleQueue()
        self._reads = "row"
        self._without_siblings = (1 << len(self._calls)) - 1
        for earlier, later in itertools.pairwise(self._calls):
            earlier.children = [later]
            later.parents = [earlier]
            later.chain = 1
            later.runs = 0
            later.token = None
        self.first, self._id = self._begin()
        self._calls[0].token = self.first

    def reasons_of(self, error: BaseException) -> tuple[Token, ...]:
        """Give the guarded branches on which an error of the plan itself rests."""
        # The worker of a function has confirmed the error of that function.
        if error is self._failure or not is_decision(error, self._id):
            return ()
        is_guarded = any(token.isolation != "read-atomic" for token in _tokens_of(self._joined))
        return self._few_tokens_of(self._joined) if is_guarded else ()

    def add(self, function: AnyFunction, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Branch[Any]:
        """Add a call, and start it if its inputs are there."""
        if len(self._calls) > CALLS_MAX:
            raise InvalidRequest(f"a plan may make at most {CALLS_MAX} calls", self._id)
        # A copy, since the plan may change a list before the call starts.
        arguments = replaced((args, kwargs), lambda branch: branch)
        parents = _latest([*self._joined, *self._calls_in(arguments)])
        added = Call(len(self._calls), function, arguments, parents, ancestors=_history(parents))
        if self.is_serial:
            added.parents = [self._calls[-1]]
        added.chain = _chain_after(added.parents) or added.number
        self._without_siblings &= added.ancestors
        if self.is_serial or added.ancestors.bit_count() == added.number:
            self._without_siblings |= 1 << added.number
        self._calls.append(added)
        for parent in added.parents:
            parent.children.append(added)
        self._advance(lambda: self._start_if_ready(added))
        return Branch(self, added)

    def gather(self, given: Any) -> Any:
        """Give the plan the values of branches."""
        values = self._join(given)
        for gathered in self._calls_in(given):
            gathered.seen = gathered.seen or Contents(gathered.value)
        return values

    def _join(self, given: Any) -> Any:
        """Wait for the branches in a value, and replace them by their values."""
        calls = self._calls_in(given)
        self._awaited |= _history(calls)
        self._advance(lambda: self._wait_for(calls))
        self._joined = _one_for_each_token(_latest([*self._joined, *calls]))
        return with_values(given)

    def _advance(self, action: Callable[[], None]) -> None:
        """Start or await calls. The first failure that no rerun cures is final."""
        if self._failure is not None:
            raise self._failure
        try:
            self._act_or_replay(action)
        except BaseException as error:
            self._failure = error
            raise

    def _act_or_replay(self, action: Callable[[], None]) -> None:
        try:
            action()
            while not self._ended.empty():
                self._receive()
            return
        except Conflict as conflict:
            if not needs_serial_run(conflict):
                raise
            overlap = conflict
        # A call that joins branches finds their overlap while the plan still runs. The replay ends all
        # calls so far, so it completes the action, too.
        if not self._replay_calls():
            raise overlap
        self._reruns.replays += 1

    def _calls_in(self, given: Any) -> list[Call]:
        found: list[Branch[Any]] = []
        replaced(given, found.append)
        for branch in found:
            if branch._schedule is not self:
                raise InvalidRequest(f"{branch!r} belongs to another DAG or an earlier try", self._id)
        return [branch._call for branch in found]

    def _start_if_ready(self, waiting: Call) -> None:
        # The last parent usually ends last, so a wide join is checked in few steps.
        if any(parent.token is None for parent in reversed(waiting.parents)):
            return
        self._prepare_input(waiting)
        args, kwargs = with_values(waiting.arguments)
        tokens, number = self._few_tokens_of(waiting.parents), waiting.number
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
            waiting.chain,
            reads,
            self._commits.token(),
            self._commits.needs_fresh_reads,
        )
        waiting.runs += 1
        future = self._platform.start(task)
        self._running[waiting] = future, time.monotonic() + self._timeout_s
        ended = self._ended
        future.add_done_callback(lambda _: ended.put((waiting, future)))

    def _prepare_input(self, starting: Call) -> None:
        """Note where the streams of a call stand, or rewind them for its replay."""
        if self._is_replaying and not starting.runs:
            if not all(mark.rewind() for mark in starting.marks or ()):
                raise _ReplayDiffers
        elif starting.marks is None and not self.is_serial:
            starting.marks = self._input.note(starting)

    def _few_tokens_of(self, calls: list[Call]) -> tuple[Token, ...]:
        # In a serial run, the latest call contains all earlier ones.
        given = _tokens_of([max(calls, key=operator.attrgetter("number"))] if self.is_serial else calls)
        if len(given) > JOINED_MAX and given != self._merged[0] and self._is_sealed:
            self._merged = given, _merged(self._client, given)
        return self._merged[1] if given == self._merged[0] else given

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
            self._run_again(ended, error)
            return
        self._check_serial_run(ended, reply)
        # The later calls may rest on this value, so they must not start if it has changed.
        if self._is_replaying and ended.seen is not None and not ended.seen.matches(reply.value):
            raise _ReplayDiffers
        ended.value, ended.token = reply.value, reply.token
        for child in ended.children:
            self._start_if_ready(child)

    def _check_serial_run(self, ended: Call, reply: Reply) -> None:
        """Refuse an update that is lost although the calls run serially."""
        if self.is_serial and reply._uses is None and not self._has_unchecked_call:
            self._has_unchecked_call = True
            _telemetry.logger().warning(
                "the calls of a plan overlap and may lose an update: %s has run on an older worker",
                name_of(ended.function),
            )
        lost = reply._uses and self._serial_run.add(ended.number, ended.ancestors, reply._uses)
        if not lost:
            return
        key, writer = lost
        first = f"{name_of(self._calls[writer].function)} (call {writer})"
        second = f"{name_of(ended.function)} (call {ended.number})"
        why = f"the parallel functions {first} and {second} change the key {quoted(key)}"
        error = Conflict(f"{why}, and an earlier function has read it for the second", self._id)
        error.reason = "parallel_writes"
        error.key = key
        error.hint = "nothing took effect: read and write the key in one function, or use txn.add"
        raise error

    def _run_again(self, failed: Call, error: Exception) -> None:
        """Start a call again with the same tokens, or raise its error."""
        if not (self._is_sealed and self._reruns.wait_for_rerun(self._id, failed.runs, error)):
            raise error
        self._start_if_ready(failed)

    def _check_all_joined(self) -> None:
        joined = _history(self._joined)
        left = _latest(one for one in self._calls if not joined >> one.number & 1)
        if not left:
            return
        # Only the reply tells the node. An error of the function comes first.
        self._advance(lambda: self._wait_for(left))
        named = [
            f"{name_of(one.function)} (call {one.number}) on node {_tokens_of([one])[0].node}"
            for one in left[:NAMED_MAX]
        ]
        more = f" and {len(left) - NAMED_MAX} more" if len(left) > NAMED_MAX else ""
        why = f"the DAG was not committed, since a branch was joined nowhere: {', '.join(named)}{more}"
        raise UnjoinedBranch(why, self._id)


def _without_error(reply: Reply) -> Reply:
    if reply.error is None:
        return reply
    if reply.error.__traceback__ is None and reply.traceback:
        raise reply.error from RemoteTraceback(f"\n{reply.traceback}")
    raise reply.error


def _merged(client: Client[Any], tokens: tuple[Token, ...]) -> tuple[Token, ...]:
    """Join tokens in steps that do nothing else, until few are left."""
    while len(tokens) > JOINED_MAX:
        width = max(MERGED_BYTES_MAX // max(sum(map(len, one.sealed)) for one in tokens), 2)
        parts = [tokens[at : at + width] for at in range(0, len(tokens), width)]
        tokens = tuple(_joined_alone(client, part) for part in parts)
    return tokens


def _joined_alone(client: Client[Any], tokens: tuple[Token, ...]) -> Token:
    with client.step(tokens, abort_on_error=False, token_chars_max=TOKEN_CHARS) as txn:
        pass
    return in_trace(txn.token, tokens[0].traceparent)


def _chain_after(parents: list[Call]) -> int:
    """Give the chain that a new call continues, or 0. A chain neither forks nor joins."""
    return parents[0].chain if len(parents) == 1 and not parents[0].children else 0


def _history(calls: Iterable[Call]) -> int:
    """Give the bits of the calls and of their ancestors."""
    return functools.reduce(operator.or_, (one.ancestors | 1 << one.number for one in calls), 0)


def _latest(calls: Iterable[Call]) -> list[Call]:
    """Leave out each call that comes before another one: the later branch contains the earlier one."""
    distinct = list(dict.fromkeys(calls))
    earlier = functools.reduce(operator.or_, (one.ancestors for one in distinct), 0)
    return [one for one in distinct if not earlier >> one.number & 1]


def _one_for_each_token(ended: list[Call]) -> list[Call]:
    """Let one call stand for all ended calls with its token, so that later calls have few parents."""
    kept: dict[Token | None, Call] = {}
    for one in ended:
        first = kept.setdefault(one.token, one)
        if first is not one:
            first.ancestors |= _history([one])
            first.chain = 0
    return list(kept.values())


def _tokens_of(calls: Iterable[Call]) -> tuple[Token, ...]:
    return tuple(dict.fromkeys(one.token for one in calls if one.token is not None))
