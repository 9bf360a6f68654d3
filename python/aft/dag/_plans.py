"""Runs a plan as one transaction, and retries all its functions together.

A try starts each call when its inputs are there, and tracks which branches are joined. All of this runs
in the thread of the plan, so there are no locks.
"""

from __future__ import annotations

import contextvars
import functools
import operator
import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Executor, Future
from dataclasses import dataclass, field
from datetime import timedelta
from queue import Empty, SimpleQueue
from typing import Any, Concatenate, Generic, NoReturn, TypeVar

from aft import _telemetry
from aft._flows import dag_tries
from aft._flows.confirmation import is_decision
from aft._flows.retries import needs_row
from aft._flows.session import Session, telling
from aft._functions import calls
from aft._functions.streams import renewing
from aft.client import Client
from aft.dag import _on_nodes
from aft.dag._platforms import Local, OnExecutor, Platform
from aft.dag._reruns import Reruns
from aft.dag._rows import Row
from aft.dag._side_commits import SideCommits
from aft.dag._tasks import (
    TOKEN_CHARS,
    AnyFunction,
    FunctionLost,
    Reads,
    RemoteTraceback,
    Reply,
    Task,
    UnjoinedBranch,
    check_is_function,
    in_trace,
    is_in_function,
    name_of,
)
from aft.dag._tries import digest_of, reads_after
from aft.decorator import default_client
from aft.errors import Conflict, InvalidRequest, RetryableError, WrongType, quoted
from aft.policy import Isolation, Level, RetryPolicy
from aft.results import Result, Serializer, Uncommitted
from aft.tokens import Token, Tokens, as_tuple, is_sealed
from aft.transaction import Transaction

T = TypeVar("T")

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


class Branch(Generic[T]):
    """The future value of a call, together with the reads and writes of its function."""

    def __init__(self, schedule: Schedule, called: _Call) -> None:
        self._schedule = schedule
        self._call = called

    def result(self) -> T:
        """Wait for the value, and join the branch: later calls see its writes."""
        value: T = gather(self)[0]
        return value

    def __bool__(self) -> NoReturn:
        raise WrongType("a branch is not its value: use its result()")

    def __reduce__(self) -> NoReturn:
        raise WrongType("a branch is replaced by its value only in a plain list, tuple or dict")

    def __eq__(self, other: object) -> bool:
        if isinstance(other, (int, float, str, bytes)):
            _telemetry.logger().warning(
                "%r is used in a comparison, and is not its value: use its result()", self
            )
        return self is other

    def __hash__(self) -> int:
        return id(self)

    def __repr__(self) -> str:
        return f"<Branch {self._call.number} of {name_of(self._call.function)}>"


def call(
    function: Callable[Concatenate[Transaction[Any], ...], T], /, *args: Any, **kwargs: Any
) -> Branch[T]:
    """Call a function as a part of the running DAG, without waiting for it.

    An argument can be a `Branch`, also inside lists, tuples and the values of dicts. Then the function
    starts after that branch, receives its value, and sees its writes. The function also sees the writes
    of all branches that the plan has gathered before.
    """
    check_is_function(function)
    return _schedule().add(function, args, kwargs)


def gather(*branches: Branch[Any] | list[Branch[Any]]) -> list[Any]:
    """Wait for branches and return their values. Later calls see the writes of these branches.

    Raises the exception of the first function of the DAG that has failed. Then the DAG cannot commit,
    even if the plan handles the exception.
    """
    for one in branches:
        if not isinstance(one, (Branch, list)):
            raise WrongType(
                f"gather takes branches, not {type(one).__name__!r}: write gather(*branches)"
            )
    values: list[Any] = _schedule().gather(list(branches))
    return values


def _schedule() -> Schedule:
    schedule = _current.get(None)
    if schedule is None or is_in_function.get():
        raise InvalidRequest(
            "only a plan can call and gather, in the thread of aft.dag.run; "
            "a function calls another one directly, with its transaction"
        )
    return schedule


@dataclass(eq=False)
class _Call:
    """A call of a function. The call with the number 0 is the start of the transaction."""

    number: int
    function: AnyFunction
    arguments: tuple[tuple[Any, ...], Mapping[str, Any]] = field(default_factory=lambda: ((), {}))
    #: The calls whose branches this call continues. None of them is an ancestor of another one.
    parents: list[_Call] = field(default_factory=list)
    #: The calls that wait for this call.
    children: list[_Call] = field(default_factory=list)
    #: Bit n is set if the plan has put the call with the number n before this call. A row adds no bits.
    ancestors: int = 0
    #: The number of the first call in this call's chain. 0 if no later call may continue the chain.
    chain: int = 0
    #: How often the function was started.
    runs: int = 0
    #: The digest of the arguments before the first run, if this call may be the only last one.
    digest: bytes | None = None
    #: Whether the plan has got the value, and so may have acted on it.
    is_gathered: bool = False
    value: Any = None
    #: The token of the branch; ``None`` until the function has ended.
    token: Token | None = None


class Schedule:
    """The calls of one try at a plan."""

    def __init__(
        self,
        client: Client[Any],
        token: Token,
        id: str,  # noqa: A002
        on: Platform,
        timeout_s: float,
        reruns: Reruns,
        reads: Reads,
    ) -> None:
        self._client = client
        self._is_sealed = is_sealed(token)
        self._reads: Reads = reads
        self._is_row = reads == "row"
        self._row = Row()
        self._has_unchecked_call = False
        self._repetitions = 0
        #: The attempt id, which is the same in all functions.
        self.attempt = token.attempt
        #: The bits of the calls that come before or after each other call so far.
        self._without_siblings = 0
        #: The bits of the calls that come before each call that the plan can still make.
        self._awaited = 0
        #: The plan's value with its branches, in a list. Empty until all calls have ended.
        self._returned: list[Any] = []
        #: What the plan and its ended calls have committed by themselves.
        self._commits = SideCommits(client)
        self._reruns = reruns
        #: The last tokens that were merged, and the result. Parallel calls often have the same parents.
        self._merged: tuple[tuple[Token, ...], tuple[Token, ...]] = ((), ())
        self._id = id
        self._platform = on
        self._timeout_s = timeout_s
        self._calls = [_Call(0, lambda: None, token=token)]
        #: The last calls that the plan has joined. Each new call continues them.
        self._joined = self._calls[:]
        #: The started calls with their futures and deadlines, the earliest first.
        self._running: dict[_Call, tuple[Future[Reply], float]] = {}
        self._ended: SimpleQueue[tuple[_Call, Future[Reply]]] = SimpleQueue()
        self._failure: BaseException | None = None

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
        returned = self._returned.pop()
        last.token = None
        last.runs = 0
        self._advance(lambda: self._start_if_ready(last))
        self._advance(lambda: self._wait_for([last]))
        if last.is_gathered and last.value is not None:
            return None
        self._returned = [returned]
        return Uncommitted(_with_values(returned), _tokens_of([last]))

    def _may_repeat(self, last: _Call, error: BaseException | None) -> bool:
        is_culprit = isinstance(error, Conflict) and error._culprit == last.number
        if not (self._returned and is_culprit) or self._repetitions >= REPETITIONS_MAX:
            return False
        # The plan may have acted on a value that another run would not give.
        if last.is_gathered and last.value is not None:
            return False
        # The plan's own value may rest on what the first run has left in an object or a file.
        if last.is_gathered and self._returned[0] is not None:
            return False
        # In this process, the first run may have changed an argument, or used an iterator up.
        return last.digest is not None and last.digest == digest_of(_with_values(last.arguments))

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
        arguments = _replaced((args, kwargs), lambda branch: branch)
        parents = _latest([*self._joined, *self._calls_in(arguments)])
        added = _Call(len(self._calls), function, arguments, parents, ancestors=_history(parents))
        if self._is_row:
            added.parents = [self._calls[-1]]
        added.chain = _chain_after(added.parents) or added.number
        self._without_siblings &= added.ancestors
        if self._is_row or added.ancestors.bit_count() == added.number:
            self._without_siblings |= 1 << added.number
        self._calls.append(added)
        for parent in added.parents:
            parent.children.append(added)
        self._advance(lambda: self._start_if_ready(added))
        return Branch(self, added)

    def gather(self, given: Any) -> Any:
        """Give the plan the values of branches."""
        for gathered in self._calls_in(given):
            gathered.is_gathered = True
        return self._join(given)

    def _join(self, given: Any) -> Any:
        """Wait for the branches in a value, and replace them by their values."""
        calls = self._calls_in(given)
        self._awaited |= _history(calls)
        self._advance(lambda: self._wait_for(calls))
        self._joined = _one_for_each_token(_latest([*self._joined, *calls]))
        return _with_values(given)

    def _advance(self, action: Callable[[], None]) -> None:
        """Start or await calls. The first failure that no rerun cures is final."""
        if self._failure is not None:
            raise self._failure
        try:
            action()
            while not self._ended.empty():
                self._receive()
        except BaseException as error:
            self._failure = error
            raise

    def _calls_in(self, given: Any) -> list[_Call]:
        found: list[Branch[Any]] = []
        _replaced(given, found.append)
        for branch in found:
            if branch._schedule is not self:
                raise InvalidRequest(f"{branch!r} belongs to another DAG or an earlier try", self._id)
        return [branch._call for branch in found]

    def _start_if_ready(self, waiting: _Call) -> None:
        # The last parent usually ends last, so a wide join is checked in few steps.
        if any(parent.token is None for parent in reversed(waiting.parents)):
            return
        args, kwargs = _with_values(waiting.arguments)
        tokens, number = self._few_tokens_of(waiting.parents), waiting.number
        has_no_siblings_yet = self._without_siblings >> number & 1
        if has_no_siblings_yet and not waiting.children and not waiting.runs:
            waiting.digest = digest_of((args, kwargs))
        # Until the plan waits for a call, its next line may start a sibling.
        is_alone = has_no_siblings_yet and self._awaited >> number & 1
        reads: Reads = "alone" if is_alone and not self._is_row else self._reads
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
        future.add_done_callback(lambda _: self._ended.put((waiting, future)))

    def _few_tokens_of(self, calls: list[_Call]) -> tuple[Token, ...]:
        # In a row, the latest call contains all earlier ones.
        given = _tokens_of([max(calls, key=operator.attrgetter("number"))] if self._is_row else calls)
        if len(given) > JOINED_MAX and given != self._merged[0] and self._is_sealed:
            self._merged = given, _merged(self._client, given)
        return self._merged[1] if given == self._merged[0] else given

    def _wait_for(self, calls: Iterable[_Call]) -> None:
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
        self._check_row(ended, reply)
        ended.value, ended.token = reply.value, reply.token
        for child in ended.children:
            self._start_if_ready(child)

    def _check_row(self, ended: _Call, reply: Reply) -> None:
        """Refuse an update that is lost although the calls run in a row."""
        if self._is_row and reply._uses is None and not self._has_unchecked_call:
            self._has_unchecked_call = True
            _telemetry.logger().warning(
                "the calls of a plan overlap and may lose an update: %s has run on an older worker",
                name_of(ended.function),
            )
        lost = reply._uses and self._row.add(ended.number, ended.ancestors, reply._uses)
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

    def _run_again(self, failed: _Call, error: Exception) -> None:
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


def _chain_after(parents: list[_Call]) -> int:
    """Give the chain that a new call continues, or 0. A chain neither forks nor joins."""
    return parents[0].chain if len(parents) == 1 and not parents[0].children else 0


def _history(calls: Iterable[_Call]) -> int:
    """Give the bits of the calls and of their ancestors."""
    return functools.reduce(operator.or_, (one.ancestors | 1 << one.number for one in calls), 0)


def _latest(calls: Iterable[_Call]) -> list[_Call]:
    """Leave out each call that comes before another one: the later branch contains the earlier one."""
    distinct = list(dict.fromkeys(calls))
    earlier = functools.reduce(operator.or_, (one.ancestors for one in distinct), 0)
    return [one for one in distinct if not earlier >> one.number & 1]


def _one_for_each_token(ended: list[_Call]) -> list[_Call]:
    """Let one call stand for all ended calls with its token, so that later calls have few parents."""
    kept: dict[Token | None, _Call] = {}
    for one in ended:
        first = kept.setdefault(one.token, one)
        if first is not one:
            first.ancestors |= _history([one])
            first.chain = 0
    return list(kept.values())


def _tokens_of(calls: Iterable[_Call]) -> tuple[Token, ...]:
    return tuple(dict.fromkeys(one.token for one in calls if one.token is not None))


def _with_values(given: Any) -> Any:
    return _replaced(given, lambda branch: branch._call.value)


def _replaced(given: Any, replace: Callable[[Branch[Any]], Any]) -> Any:
    """Copy lists, tuples and dicts, with each branch replaced."""
    if isinstance(given, Branch):
        return replace(given)
    if type(given) in (list, tuple):
        return type(given)(_replaced(one, replace) for one in given)
    if type(given) is dict:
        return {key: _replaced(one, replace) for key, one in given.items()}
    return given


DEADLINE_S = 300.0
"""How long a DAG is retried by default, in seconds. Several functions can time out in this time."""

TIMEOUT_S = 60.0
"""Default wait for the reply of one function, in seconds: the default idle time-out of a sidecar."""

TIMEOUT_MAX_S = 86_400.0
"""Longest wait for the reply of one function, in seconds."""


def run(
    plan: Callable[..., Any],
    /,
    *args: Any,
    on: Platform | Executor | None = None,
    client: Client[Any] | None = None,
    id: str | None = None,  # noqa: A002
    after: Tokens = (),
    isolation: Isolation | None = None,
    retries: int | RetryPolicy | None = None,
    deadline: float = DEADLINE_S,
    timeout: float = TIMEOUT_S,
    serializer: Serializer | None = "auto",
    fingerprint: str | bytes | None = None,
    scope: str | None = None,
    name: str | None = None,
    fresh: bool | None = None,
    remember: float | timedelta | None = None,
    returns: Any = None,
) -> Result[Any]:
    """Run ``plan(*args)``, and commit the writes of all functions that the plan calls, or none.

    The plan uses `call` and `gather`. In its value, branches are replaced by their values. If a worker
    or its sidecar is lost, only that function runs again. After a conflict, the whole plan runs again
    under the same id, or only its last function if that is the cause. Both count against ``retries``.
    If parallel functions would lose an update, the plan runs again with its functions in a row, which
    needs no retry. After an exception of a function or of the plan, nothing takes effect. It is raised
    if its reasons stand, as in `aft.Client.run`. A branch that the plan has not used raises
    `UnjoinedBranch`.

    ``on`` runs the functions: a platform, or an executor of `concurrent.futures`. By default they run in
    this thread. ``client`` begins and commits the transaction; by default the default client does.
    ``timeout`` is the longest wait for one function in seconds, including its time in a queue. The other
    options are those of `aft.Client.run`.
    """
    calls.check_function(plan)
    # Written so that NaN is refused, too.
    if not 0 < timeout <= TIMEOUT_MAX_S:
        raise InvalidRequest(f"timeout must be above 0 and at most {TIMEOUT_MAX_S:g} seconds")
    chosen = client or default_client()
    platform, session = _platform_of(on, chosen), as_tuple(after)
    run_plan: Callable[[Schedule], Uncommitted[Any]] = renewing(
        lambda schedule: schedule.run(lambda: plan(*args)), args, {}, plan
    )
    first_step = calls.given(fresh=fresh, remember=remember)
    reruns = Reruns(chosen, retries, deadline)
    reads: Reads = "moment"
    schedule: Schedule | None = None
    has_needed_row = False

    def try_once(id: str) -> Uncommitted[Any]:  # noqa: A002
        nonlocal reads, has_needed_row
        dag = dag_tries.current() or dag_tries.DagTry(id, chosen._settings.session, Level.READ_ATOMIC)
        failure = dag.last_error
        reruns.tries += not needs_row(failure)
        # A try that needs a row uses no retry up. So only one such try may end without taking the row.
        if schedule is not None and not (has_needed_row and needs_row(failure)):
            has_needed_row = has_needed_row or needs_row(failure)
            dag.note_beginning(schedule.attempt)
            dag.may_take_row = reads != "row"
            if (cured := schedule.repeat_last_call(failure)) is not None:
                return cured
        reads = reads_after(reads, failure, reruns.tries - 1)
        dag.may_take_row = reads != "row"
        return run_all_calls(id)

    def run_all_calls(id: str) -> Uncommitted[Any]:  # noqa: A002
        nonlocal schedule
        # The transaction begins here, so that a DAG can have several sources.
        with chosen.step(id=id, after=session, isolation=isolation, **first_step) as txn:
            pass
        token = in_trace(txn.token, _telemetry.traceparent())
        schedule = Schedule(chosen, token, txn.id, platform, timeout, reruns, reads)
        try:
            return run_plan(schedule)
        except BaseException as error:
            if reasons := schedule.reasons_of(error):
                _confirm(chosen, reasons, error)
            if not is_sealed(token):
                _on_nodes.abort(chosen, token, error)
            raise

    return chosen.run_dag(
        try_once,
        id=id,
        retries=reruns.policy_of_plan(),
        deadline=deadline,
        serializer=serializer,
        fingerprint=fingerprint,
        **calls.given(scope=scope, name=name, remember=remember, returns=returns),
    )


def _platform_of(on: Platform | Executor | None, client: Client[Any]) -> Platform:
    if on is None:
        return Local(client)
    if isinstance(on, Executor):
        return OnExecutor(on, client)
    if hasattr(on, "submit") or not hasattr(on, "start"):
        raise WrongType(
            f"functions cannot run on {type(on).__name__!r}: give an executor of concurrent.futures, "
            "or a platform such as aft.dag.dask.Dask(client)"
        )
    return on


def _confirm(client: Client[Any], tokens: tuple[Token, ...], error: BaseException) -> None:
    """Raise in place of a plan's error that does not stand."""
    try:
        with client.step(tokens, token_chars_max=TOKEN_CHARS) as txn:
            txn._driver.drive(txn._attempt.check_failure(error, aborts=False))
    except RetryableError as objection:
        raise objection from error
