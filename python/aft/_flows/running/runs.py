"""Runs a function in a transaction, until it has committed or is a replay."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeAlias

from aft import _telemetry, results
from aft._flows.attempts import committing, endings, nested
from aft._flows.attempts.attempt import Attempt
from aft._flows.attempts.attempt_options import AttemptOptions, of_run
from aft._flows.attempts.phases import COMMITTED, RUNNING, Phase
from aft._flows.base import dag_tries, outcomes, retries
from aft._flows.base.confirmation import is_decision, unshielded
from aft._flows.base.options import WAIT_MAX_S, Options, checked_wait
from aft._flows.base.retries import (
    advised_pause_s,
    count_tries,
    is_restart,
    is_retryable,
    pause_s,
    single_errors,
)
from aft._flows.base.settings import Settings, checked_deadline
from aft._flows.running import nesting
from aft._flows.running.nesting import Block
from aft._protocol.arguments import (
    distinct_keys,
)
from aft._protocol.encoding import Encoded, parsed
from aft._protocol.flow import Answer, Flow, Reply, Request
from aft._protocol.sidecar import Sidecar
from aft._wire import v1_pb2 as v1
from aft.errors import (
    AftError,
    AlreadyCommitted,
    Conflict,
    InvalidRequest,
    OutcomeUnknown,
    RetryableError,
    TransactionAborted,
    UsedAfterCommit,
)
from aft.policy import (
    RUN_DEADLINE_S,
    Retry,
    checked_nested,
)
from aft.results import Result
from aft.tokens import Token, commits_of, session_of_commit

TURN_TRIES_MAX = 10
"""Without the sidecar's advice, this many conflicts get no pause: the retries run one at a time."""

Unfinished: TypeAlias = tuple[Flow[Any], float | None]
"""The rest of a try, and when its function has begun. Without a time, the flow ends the beginning."""

_warned_of: set[str] = set()
"""The types of the values that this process could not store."""


def run(
    settings: Settings, sidecar: Sidecar, call: Callable[[Attempt], Any], options: Options
) -> Flow[Result[Any]]:
    """Run a function in the enclosing transaction on the sidecar, or in a new one."""
    outer = None if is_separate(settings, options) else nesting.enclosing(sidecar.address)
    if outer is None:
        return _telemetry.traced("aft.run", Run(settings, sidecar, call, options).flow())
    if _nested(settings, options) == "refuse":
        why = "a transaction runs already, and this call has nested='refuse'"
        raise InvalidRequest(why, outer.tell_id())
    return _run_joined(settings, outer, call, options)


def is_separate(settings: Settings, options: Options) -> bool:
    """Whether a call has a transaction of its own, also inside of another one."""
    choice = _nested(settings, options)
    # An id names a transaction, so a call with an id cannot be a part of another transaction.
    return choice == "separate" or (choice == "join" and options.id is not None)


def _nested(settings: Settings, options: Options) -> str:
    return settings.nested if options.nested is None else checked_nested(options.nested)


def usual_attempt(settings: Settings, sidecar: Sidecar, options: Options) -> Attempt | None:
    """Make the first attempt of a run, if its caller can make this try without a flow.

    `Run.take_over` goes on if the try is no plain success.
    """
    if not options.is_usual or settings.fresh or dag_tries.of_dags or nesting.open_blocks():
        return None
    level, until = settings.level(options.isolation), settings.clock() + RUN_DEADLINE_S
    # This checks the options, too.
    once = options.once()
    attempt = Attempt(settings, sidecar, level, attempt_options(options, options.id is not None))
    attempt.once = once
    attempt.waits_until = until
    can_begin = attempt.once is not None or attempt.can_begin_later()
    return attempt if can_begin and not _telemetry.is_on() else None


def attempt_options(options: Options, stores_result: bool) -> AttemptOptions:
    """Give the options for the attempts of a run."""
    if not stores_result:
        return of_run(False)
    if options.returns is None:
        return of_run(True, options.serializer)
    return AttemptOptions(True, options.serializer, options.returns, is_retried=True, stays=True)


def result_of(attempt: Attempt, value: Any, tries: int) -> Result[Any]:
    """Make the result of a function that has run to its end."""
    token = attempt.token if attempt.has_committed else None
    return results.result_of_run(attempt.id or attempt.tell_id(), value, tries, token)


def _run_joined(
    settings: Settings, outer: Attempt, call: Callable[[Attempt], Any], options: Options
) -> Flow[Result[Any]]:
    """Run a function once. Retries and the commit belong to the enclosing transaction."""

    def call_once() -> Flow[Any]:
        if options.fence:
            yield from outer.begin(fence=options.fence)
        return (yield lambda: call(outer))

    # Wrong options are errors here, too.
    options.once()
    # A fresh transaction is as fresh as its beginning. That is enough only for the client's default.
    if settings.is_fresh(options.fresh) and (options.fresh or not outer.is_fresh):
        outer.read_fresh_from_now()
    value = yield from nested.nest(
        outer, call_once(), settings.level(options.isolation), options.session()
    )
    return Result(outer.tell_id(), value, False, 1, None, joined=True)


class Run:
    """Runs a function in a transaction, and retries until the transaction has committed.

    All attempts use the transaction id of the first. A new attempt fences the earlier one. If the
    earlier one has committed, the sidecar says so, and the function does not run again.
    """

    def __init__(
        self, settings: Settings, sidecar: Sidecar, call: Callable[[Attempt], Any], options: Options
    ) -> None:
        self._settings, self._sidecar, self._call, self._options = settings, sidecar, call, options
        self._until = settings.clock() + checked_deadline(options.deadline)
        self._level, self._once = settings.level(options.isolation), options.once()
        self._after, self._policy = options.session(), options.policy(settings)
        self._keys = distinct_keys(options.keys) if options.keys else ()
        #: How long the next beginning waits for a running attempt of the id, in seconds.
        self._wait_s = 0.0 if self._once is None else checked_wait(options.wait)
        self._failures = 0
        self._is_fresh = settings.is_fresh(options.fresh)
        #: The error of the function's last run, if the sidecar has not confirmed it.
        self._unconfirmed: BaseException | None = None
        #: Whether nested calls have overlapped, and no order fitted. They then wait for their turns.
        self._awaits_turns = False
        #: The last attempt that has begun, and its error.
        self._last: tuple[Attempt, BaseException] | None = None
        #: Whether the function of the present try has begun, and when it or else the try has.
        self._has_run, self._began = False, 0.0

    def take_over(self, attempt: Attempt, unfinished: Unfinished) -> Flow[Result[Any]]:
        """Go on with the try of `usual_attempt`."""
        rest, began = unfinished
        self._until = attempt.waits_until or self._until
        if began is None:
            self._began = self._until - RUN_DEADLINE_S
            return self.flow((attempt, self._after_beginning(attempt, rest)))
        self._has_run, self._began = True, began
        return self.flow((attempt, rest))

    def _after_beginning(self, attempt: Attempt, beginning: Flow[Any]) -> Flow[Any]:
        yield from beginning
        return (yield from self._run_function(attempt))

    def flow(self, begun: tuple[Attempt, Flow[Any]] | None = None) -> Flow[Result[Any]]:
        """Try until there is a result. ``begun`` has the first attempt, and the rest of its try."""
        settings = self._settings
        while True:
            attempt, rest = begun or self._new_try()
            begun = None
            try:
                return dag_tries.note_result(result_of(attempt, (yield from rest), self._failures + 1))
            except GeneratorExit:
                raise
            except BaseException as error:
                if not attempt.is_of_this_process:
                    raise
                next_step = yield from self._after_failure(
                    attempt, error, self._has_run, settings.clock() - self._began
                )
            if isinstance(next_step, Result):
                return dag_tries.note_result(next_step)
            try:
                yield from retries.retry_after(settings, next_step)
            except GeneratorExit:
                raise
            except BaseException:
                yield from self._abort_last()
                raise

    def _stores_result(self) -> bool:
        # Nobody could ask for the value under a generated id.
        return self._options.id is not None

    def _new_try(self) -> tuple[Attempt, Flow[Any]]:
        options = attempt_options(self._options, self._stores_result())
        if self._awaits_turns:
            options = options._replace(turn_timeout_s=self._until - self._settings.clock())
        attempt = Attempt(self._settings, self._sidecar, self._level, options, self._after)
        attempt.once = self._once
        attempt.waits_until = self._until
        attempt.traceparent, attempt.is_fresh = _telemetry.traceparent(), self._is_fresh
        if self._failures:
            attempt.note_tries(self._failures)
        if self._options.id is not None:
            attempt.after = (*(self._options.brought() or ()), *attempt.after)
        self._has_run, self._began = False, self._settings.clock()
        return attempt, self._try(attempt)

    def _try(self, attempt: Attempt) -> Flow[Any]:
        settings, options = self._settings, self._options
        if options.id is not None and "." in options.id:
            yield from retries.outlasting(
                settings, lambda: options.mend_id(settings, self._once), self._until
            )
        needs_answer = self._once is not None or self._keys or options.fence
        if needs_answer or not attempt.can_begin_later():
            wait_s = max(min(self._wait_s, (self._until - self._began) / 2), 0)
            yield from attempt.begin(self._keys, wait_s, options.fence)
        return (yield from self._run_function(attempt))

    def _run_function(self, attempt: Attempt) -> Flow[Any]:
        self._has_run, self._began = True, self._settings.clock()
        return run_and_commit(attempt, self._in_block(attempt), self._until)

    def _in_block(self, attempt: Attempt) -> Flow[Any]:
        """Call the function so that the calls in it can join its attempt."""
        block = Block(attempt, self._sidecar.address)
        try:
            value = yield lambda: self._call(attempt)
        except BaseException:
            block.close(has_failed=True)
            raise
        block.close(has_failed=False)
        if self._options.has_tasks:
            yield from endings.let_tasks_begin(attempt)
        return value

    def _after_failure(
        self, attempt: Attempt, error: BaseException, has_run: bool, took_s: float
    ) -> Flow[Result[Any] | Retry]:
        """Decide on a replay or a retry, or raise the error."""
        settings, has_own_id = self._settings, self._options.id is not None
        if self._once is None and attempt.id:
            self._once = v1.Once(id=attempt.id, is_generated=True)
        is_aborted = False
        if has_run:
            self._unconfirmed = None
            if error is not attempt.objection and is_decision(error, attempt.id):
                is_aborted = yield from endings.confirm(attempt)
                if attempt.objection is not None:
                    self._unconfirmed = attempt.objection.__cause__ = unshielded(error)
                    error, is_aborted = attempt.objection, False
        for one in single_errors(error):
            if isinstance(one, AlreadyCommitted) and (
                not has_run or (attempt.id and attempt.id == one.id)
            ):
                return (yield from self._replay(one, attempt.replay, self._failures + has_run))
        self._failures += 1
        if attempt.nested is not None and attempt.nested.interleaving is not None:
            self._awaits_turns = True
        attempt.give_up()
        if attempt.name:
            self._last = None if is_aborted else (attempt, error)
        if (retry := self._retry_after(attempt, error, has_run, took_s)) is not None:
            return retry
        count_tries(error, self._failures)
        if self._unconfirmed is not None and isinstance(error, RetryableError):
            error.__cause__ = self._unconfirmed
        yield from self._abort_last()
        # A duplicate that has taken effect may have caused the failure. No retry finds that out.
        if has_own_id and self._once is not None and isinstance(error, TransactionAborted):
            reply = yield from outcomes.look_for_replay(settings, self._once)
            if reply is not None:
                done = outcomes.already_committed(settings, reply, None)
                return (yield from self._replay(done, reply, self._failures))
        raise error

    def _retry_after(
        self, attempt: Attempt, error: BaseException, has_run: bool, took_s: float
    ) -> Retry | None:
        """Plan the next try, if there is one."""
        settings, options = self._settings, self._options
        wait_s = pause_s(settings, self._policy, self._failures, self._until, took_s, error)
        if wait_s is None or not is_retryable(error, begun=has_run):
            return None
        # The store could not confirm the function's failure. Another run would only repeat its effects.
        if error is attempt.objection and not (
            isinstance(error, TransactionAborted) or is_restart(error)
        ):
            return None
        advice = _advice_for(attempt, error, has_run)
        if advice is not None:
            advised_s = advised_pause_s(settings, self._policy, error, self._until)
            wait_s = wait_s if advised_s is None else advised_s
            self._wait_s = min(advice[1], WAIT_MAX_S) if options.wait else 0.0
        else:
            takes_turns = self._sidecar.limits is not None and isinstance(error, Conflict)
            if takes_turns and self._failures <= TURN_TRIES_MAX:
                wait_s = 0.0
            # A duplicate that fences an attempt is alive. Otherwise the running attempt may be ours.
            is_fenced = isinstance(error, TransactionAborted) and error.reason == "fenced"
            if is_fenced or attempt.name:
                self._wait_s = WAIT_MAX_S if is_fenced and options.wait else 0.0
        return Retry(attempt.id or options.id, self._failures, error, wait_s)

    def _replay(self, done: AlreadyCommitted, reply: Reply | None, tries: int) -> Flow[Result[Any]]:
        once = self._once or v1.Once(id=done.id)
        replay = yield from replay_of(self._settings, self._options, once, done, reply, self._until)
        session = Token.merge((Token(commits=commits_of(self._after)), replay.token or Token()))
        return results.changed(replay, attempts=tries, token=session)

    def _abort_last(self) -> Flow[None]:
        """Free what the sidecar holds for the last attempt, since no new attempt fences it."""
        if self._last is not None:
            attempt, error = self._last
            yield from outcomes.abort_quietly(attempt.name, attempt.id, error, attempt.keeps_open)


def _advice_for(attempt: Attempt, error: BaseException, has_run: bool) -> tuple[float, float] | None:
    """Give the sidecar's advice, unless it concerns another request that the function has made."""
    if not isinstance(error, AftError) or (has_run and error.id != attempt.id):
        return None
    return error._advice


def replay_of(
    settings: Settings,
    options: Options,
    once: v1.Once,
    done: AlreadyCommitted,
    reply: Reply | None,
    until: float,
) -> Flow[Result[Any]]:
    """Make the result for an id that has taken effect. ``reply`` has its stored value."""
    # The refusal of a read or a write has no session token, and the store has not confirmed it.
    is_confirmed = done.token is not None or not isinstance(done, UsedAfterCommit)
    if reply is None and (options.id is not None or done.token is None):
        reply = yield from outcomes.find_replay(settings, once, until, done if is_confirmed else None)
    id = (reply and reply.id) or done.id or once.id  # noqa: A001
    token = (reply and session_of_commit(reply.token)) or done.token
    # The client of a DAG's function may have found the commit.
    for commit in commits_of(token):
        settings.session.add(commit)
    if options.id is None:
        return Result(id, None, True, 0, token, has_value=False)
    has_value, value = (
        (False, None)
        if reply is None
        else results.loaded(reply.result, options.serializer, id, options.returns)
    )
    return Result(id, value, True, 0, token, has_value=has_value)


def run_and_commit(attempt: Attempt, call: Flow[object], until: float) -> Flow[object]:
    """Run the user's function and commit with its value, unless it has ended the attempt."""
    try:
        value = yield from call
    except BaseException as error:
        # A retryable error would say that nothing took effect. After a commit this is wrong.
        if retries.is_retryable(error, begun=True):
            _check_not_committed(attempt, error)
        raise
    if attempt.objection is not None:
        raise attempt.objection
    early = attempt.commit
    is_early = early is not None
    if early is not None and attempt.phase in (Phase.ENDING, Phase.UNKNOWN):
        # The function has ignored that the outcome of its commit is not known. Commit again.
        request = early.request = parsed(early.request)
        request.commit.is_repeated = bool(attempt.name)
        attempt.phase = RUNNING
    elif early is not None and early.error is not None:
        # The function has ignored that its commit failed. The caller must not take this for success.
        raise early.error
    if attempt.phase is RUNNING:
        for failed in attempt.doubts():
            # The function has ignored that a write failed. A retry repeats all writes.
            if failed is not None and retries.is_retryable(failed, begun=True):
                raise failed
        yield from _commit_with(attempt, None if is_early else value, until)
    if is_early and attempt.options.stores_result and attempt.options.serializer is not None:
        yield from _store_late(attempt, value)
    return value


def plain_end(attempt: Attempt, value: object) -> Encoded | None:
    """Give the commit with a function's value, unless `run_and_commit` has more to do."""
    is_doubtful = attempt.writes.doubtful or (attempt.nested is not None and attempt.nested.doubtful)
    if attempt.phase is not RUNNING or attempt.objection is not None or is_doubtful:
        return None
    return committing.plain_commit(attempt, _stored_result(attempt, value, is_late=False))


def end_after(
    attempt: Attempt, value: object, request: Encoded, answer: Answer, until: float
) -> Flow[object]:
    """Go on after an answer to `plain_end` that is no plain success."""
    if isinstance(answer, BaseException) and not isinstance(answer, AftError):
        raise answer
    check_is_stored(attempt, value, (yield from committing.decide(attempt, request, answer, until)))
    return value


def commit_dag(attempt: Attempt, value: object, until: float) -> Flow[Token]:
    """Commit the value of a DAG with the transaction, or abort the transaction."""
    try:
        yield from _commit_with(attempt, value, until)
    except GeneratorExit:
        raise
    except BaseException as error:
        yield from attempt.abort_quietly(error)
        raise
    return attempt.token


def _commit_with(attempt: Attempt, value: object, until: float) -> Flow[None]:
    result = _stored_result(attempt, value, is_late=False)
    until = max(until, attempt.settings.clock() + attempt.settings.commit_deadline_s)
    check_is_stored(attempt, value, (yield from committing.commit(attempt, (), until, result)))


def check_is_stored(attempt: Attempt, value: object, reply: Reply) -> None:
    """Warn if the commit has left the function's value out."""
    is_sent = (
        value is not None and attempt.options.serializer is not None and attempt.options.stores_result
    )
    if is_sent and reply.result.format == v1.RESULT_FORMAT_NOT_STORED:
        _warn_once(value, "a limit of the sidecar refuses it")


def _stored_result(attempt: Attempt, value: object, is_late: bool) -> v1.StoredResult | None:
    if value is None or attempt.options.serializer is None or not attempt.options.stores_result:
        return None
    try:
        return results.stored(value, attempt.options.serializer, attempt.options.returns)
    except InvalidRequest as refused:
        if attempt.options.serializer != "auto" and not is_late and refused.reason != results.OTHER_TYPE:
            raise
        _warn_once(value, refused.message)
        return v1.StoredResult(format=v1.RESULT_FORMAT_NOT_STORED, is_optional=True)


def _store_late(attempt: Attempt, value: object) -> Flow[None]:
    """Store the value of a function that has committed by itself. The commit holds in any case."""
    request = Request(
        once=attempt.once_in_use(), late_result=_stored_result(attempt, value, is_late=True)
    )
    request.late_result.SetInParent()
    try:
        yield from retries.ask_patiently(attempt.settings, request)
    except AftError as error:
        _telemetry.logger().warning("a replay will have no value: %s", error)


def _check_not_committed(attempt: Attempt, failure: BaseException) -> None:
    """Raise if the function has sent a commit before its ``failure``."""
    if attempt.phase is COMMITTED:
        why = f"the function has committed, and failed then: {failure}"
        raise AlreadyCommitted(why, attempt.id, attempt.token) from failure
    if attempt.phase in (Phase.ENDING, Phase.UNKNOWN) and attempt.commit is not None:
        why = f"the function has sent its commit, and failed then: {failure}"
        is_repeatable = outcomes.is_repeatable(parsed(attempt.commit.request))
        raise OutcomeUnknown(why, attempt.id, attempt.name or None, is_repeatable) from failure


def _warn_once(value: Any, why: str) -> None:
    kind = type(value).__qualname__
    if kind not in _warned_of:
        _warned_of.add(kind)
        # Not `warnings.warn`: a filter can turn that into an error, which would abort the transaction.
        _telemetry.logger().warning("a replay will have no value: %s", why)
