"""The flow behind each method of a client, for the blocking client and the asyncio client."""

from __future__ import annotations

import dataclasses
import functools
import inspect
import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, NamedTuple

from aft import _flows, _nesting, _telemetry, results
from aft._attempt import Attempt
from aft._encoding import BEGIN, COMMIT, ISOLATIONS, WANTS_ID, Encoded, add_step, generated_once, parsed
from aft._flows import Settings, count_tries, is_restart, is_retryable, pause_s, single_errors
from aft._nesting import Block, Nested, checked_nested
from aft._protocol import (
    Flow,
    Lifetime,
    NeedsId,
    Reply,
    Request,
    Sidecar,
    SidecarInfo,
    checked_amount,
    checked_key,
    checked_name,
    checked_operation,
    distinct_keys,
    error_of,
    info_of,
    ttl_of,
)
from aft._session import IdInSession, in_session
from aft._wire import v1_pb2 as v1
from aft.codecs import Codec, checked_codec
from aft.errors import (
    AftError,
    AlreadyCommitted,
    Conflict,
    InvalidRequest,
    OutcomeUnknown,
    RetryableError,
    TransactionAborted,
    UnexpectedValue,
    UsedAfterCommit,
    WrongType,
    quoted,
)
from aft.ids import SUCCESSORS_MAX, checked_id, id_of_attempt, new_id, scoped, sha256, successor
from aft.policy import (
    COMMIT_DEADLINE_S,
    DEADLINE_MAX_S,
    DUPLICATE_WAIT_S,
    OUTCOME_S,
    RESTART_DEADLINE_S,
    RUN_DEADLINE_S,
    Level,
    Retry,
    RetryPolicy,
)
from aft.results import Outcome, Result, Serializer, Uncommitted
from aft.tokens import Token, Tokens, as_tuple, commits_of, session_of_commit, tokens_of_one_transaction

WAIT_MAX_S = 60.0
"""The longest wait for a running attempt that a sidecar takes, in seconds."""

TURN_TRIES_MAX = 10
"""Number of conflicts that are retried without a pause: the sidecar lets the losers take turns."""


def settings_for(
    deadline: float,
    commit_deadline: float | None,
    isolation: str = "read-atomic",
    codec: Codec[Any] | None = None,
    nested: Nested = "join",
    on_retry: Callable[[Retry], object] | None = None,
    restart_deadline: float = RESTART_DEADLINE_S,
) -> Settings:
    """Check a client's options and make its settings."""
    _check_is_number(deadline)
    if commit_deadline is None:
        commit_deadline = max(COMMIT_DEADLINE_S, deadline)
    _check_is_number(commit_deadline)
    # Written so that NaN is refused, too.
    if not (deadline > 0 and commit_deadline > 0):
        raise InvalidRequest("a deadline must be longer than 0 seconds")
    deadline = min(deadline, DEADLINE_MAX_S)
    if on_retry is not None and (not callable(on_retry) or inspect.iscoroutinefunction(on_retry)):
        raise WrongType(f"on_retry must be a plain function, not {quoted(on_retry)}")
    return Settings(
        deadline,
        commit_deadline,
        max(deadline, OUTCOME_S),
        checked_deadline(restart_deadline),
        Level.parse(isolation),
        codec=checked_codec(codec),
        nested=checked_nested(nested),
        on_retry=on_retry,
    )


def checked_deadline(deadline: float) -> float:
    """Refuse NaN: such a deadline would never pass. A deadline in the past is allowed."""
    _check_is_number(deadline)
    if math.isnan(deadline):
        raise InvalidRequest("a deadline must be a number of seconds")
    return deadline


def _check_is_number(deadline: object) -> None:
    if not isinstance(deadline, (int, float)):
        raise WrongType(f"a deadline must be a number of seconds, not {quoted(deadline)}")


def checked_wait(wait: float) -> float:
    """Return the longest wait for a duplicate, or raise."""
    if not 0 <= checked_deadline(wait) <= WAIT_MAX_S:
        raise InvalidRequest(f"wait is {wait:g} s, and must be from 0 to {WAIT_MAX_S:g} s")
    return wait


def info(settings: Settings) -> Flow[SidecarInfo]:
    """Ask the sidecar what it can do."""
    return info_of((yield from _flows.ask_patiently(settings, Request(wants_limits=True))).limits)


@dataclass(eq=False, repr=False)
class Options:
    """The options of `transaction`, `run` and their relatives, which explain them."""

    id: str | None = None
    scope: str | None = None
    after: Tokens = ()
    isolation: str | None = None
    keys: Iterable[str] = ()
    wait: float = DUPLICATE_WAIT_S
    retries: int | RetryPolicy | None = None
    deadline: float = RUN_DEADLINE_S
    serializer: Serializer | None = "auto"
    fingerprint: str | bytes | None = None
    name: str | None = None
    nested: Nested | None = "separate"

    def policy(self, settings: Settings) -> RetryPolicy:
        """Give the retry policy of the call or of the client."""
        if self.retries is None:
            return settings.policy
        if isinstance(self.retries, RetryPolicy):
            return self.retries
        if not isinstance(self.retries, int):
            raise WrongType(f"retries must be an int or a RetryPolicy, not {quoted(self.retries)}")
        return RetryPolicy(self.retries)

    def once(self) -> v1.Once | None:
        """Check what names the work, and give it. ``None`` if the caller has no id."""
        results.checked_serializer(self.serializer)
        if self.id is None:
            if self.fingerprint is not None:
                raise InvalidRequest(
                    "fingerprint needs an id: it tells whether the id was used for other work"
                )
            if self.scope is not None:
                raise InvalidRequest("scope needs an id: the same id takes effect once in each scope")
            return None
        once = v1.Once(id=checked_id(self.id))
        if self.scope is not None:
            once.scope = checked_name(self.scope, "scope")
        if self.name is not None:
            once.operation = checked_operation(self.name)
        if self.fingerprint is not None:
            once.fingerprint = _digest(self.fingerprint)
        return once

    def mend_id(self, settings: Settings, once: v1.Once | None) -> Flow[None]:
        """Replace an attempt id by its transaction id. In a scope, each id is plain text."""
        if once is not None and self.id is not None and "." in once.id and not once.scope:
            once.id = yield from _flows.meant_id(settings, self.id)

    @property
    def needs_no_answer(self) -> bool:
        """Whether a block may run before the sidecar has heard of its transaction."""
        return self.id is None and self.scope is None and not self.keys

    def session(self) -> tuple[Token, ...]:
        """Give the sessions that the transaction reads."""
        return () if self.after == () else as_tuple(self.after)

    def brought(self) -> tuple[bytes, ...]:
        """Give the commits that the id has brought from the caller of `run_dag`."""
        return self.id.commits if isinstance(self.id, IdInSession) else ()


def _digest(fingerprint: str | bytes) -> bytes:
    if not isinstance(fingerprint, (str, bytes)):
        raise WrongType(f"fingerprint must be str or bytes, not {type(fingerprint).__name__}")
    text = fingerprint.encode() if isinstance(fingerprint, str) else fingerprint
    return sha256(text)


def begin(settings: Settings, sidecar: Sidecar, level: Level, options: Options) -> Flow[Attempt]:
    """Begin a transaction now, so that the block does not run if its id has taken effect."""
    attempt = Attempt(settings, sidecar, level, options.session())
    attempt.traceparent = _telemetry.traceparent()
    attempt.once, attempt.after = options.once(), (*options.brought(), *attempt.after)
    yield from options.mend_id(settings, attempt.once)
    wait_s = checked_wait(options.wait)
    yield from attempt.begin(distinct_keys(options.keys), 0.0 if options.id is None else wait_s)
    return attempt


def enter(
    settings: Settings, sidecar: Sidecar, level: Level, options: Options | None, tokens: Tokens
) -> Flow[Attempt]:
    """Begin the transaction of a ``with`` block, or continue one if there are tokens."""
    if tokens is None:
        return begin(settings, sidecar, level, options or Options())
    if options is not None and (options.id is not None or options.scope is not None or options.after):
        raise InvalidRequest("`id` and `after` belong to the first step; later ones take its token only")
    return join(settings, sidecar, level, tokens)


def join(settings: Settings, sidecar: Sidecar, level: Level, tokens: Tokens) -> Flow[Attempt]:
    """Continue a transaction, given the token of one function or the tokens of several branches."""
    attempt = Attempt(settings, sidecar, level)
    yield from attempt.join(tokens_of_one_transaction(tokens))
    return attempt


def resolve(
    settings: Settings, what: str | OutcomeUnknown, scope: str | None, deadline: float | None
) -> Flow[Outcome]:
    """Find the outcome of a transaction, given its id or its ``OutcomeUnknown``."""
    until = None if deadline is None else settings.clock() + checked_deadline(deadline)
    if not isinstance(what, (str, OutcomeUnknown)):
        raise WrongType(f"resolve takes an id or an OutcomeUnknown, not {quoted(what)}")
    if isinstance(what, OutcomeUnknown) and what.attempt is not None:
        return (yield from _flows.resolve_attempt(settings, what, until))
    # An error names the id in use, which is in no scope.
    options = Options(what, scope) if isinstance(what, str) else Options(what.id)
    once = options.once()
    if once is None:
        raise InvalidRequest("this write was not part of a transaction with an id: read the key")
    yield from options.mend_id(settings, once)
    return (yield from _flows.resolve_id(settings, once, until))


def ttl(settings: Settings, key: str) -> Flow[float | None]:
    """Read the rest of a key's lifetime without a transaction."""
    request = Request(steps=[v1.Step(get=v1.Get(keys=[checked_key(key)]))])
    reply = yield from _flows.ask_patiently(settings, request)
    return ttl_of(reply.results[0].entries[0], settings.wall_clock())


def read_again(settings: Settings, message: Encoded, error: AftError) -> Flow[Reply]:
    """Repeat a read without a transaction that has met a restart. Raises any other error."""
    request, until = parsed(message), settings.clock() + settings.restart_deadline_s
    yield _flows.restart_pause_s(settings, error, until, False)
    return (
        yield from _flows.outlasting(
            settings, lambda: _flows.ask(request, settings.deadline_s), until, True
        )
    )


def write_again(settings: Settings, sidecar: Sidecar, message: Encoded, error: Exception) -> Flow[None]:
    """Write under an id what has met a restart, or needs an id. Raises any other error."""
    if not (isinstance(error, NeedsId) or (isinstance(error, RetryableError) and error.is_restart)):
        raise error
    options = Options(deadline=settings.restart_deadline_s)
    yield from _at_once(
        settings, sidecar, bytes(message), Level.READ_ATOMIC, options, TransactionAborted
    )


def put_if_absent(
    settings: Settings, sidecar: Sidecar, key: str, value: bytes, lifetime: Lifetime
) -> Flow[bool]:
    """Write a key if it is missing, in one request."""
    change = v1.Change(key=key, value=value, **lifetime)
    is_missing = v1.Check(key=key, none_of=v1.Versions(any=True))
    steps = Request(
        steps=[v1.Step(check=is_missing), v1.Step(put=v1.Put(changes=[change]))]
    ).SerializeToString()
    try:
        yield from _at_once(settings, sidecar, steps, settings.isolation, Options(), RetryableError)
    except UnexpectedValue:
        return False
    return True


def increment(
    settings: Settings, sidecar: Sidecar, key: str, by: int, lifetime: Lifetime, options: Options
) -> Flow[int]:
    """Add to a counter in one request. Returns the sum."""
    step, options.name = add_step(key, checked_amount(by), lifetime), f"increment {key}"
    level = settings.isolation or Level.UPDATE_ATOMIC
    done = yield from _telemetry.traced(
        "aft.run", _at_once(settings, sidecar, step, level, options, RetryableError)
    )
    reply = done.reply
    if (taken := reply.results) and (sum_text := taken[0].total):
        return int(sum_text)
    _, total = results.loaded(reply.result, "auto", done.id)
    if type(total) is not int:
        why = "the increment has taken effect, and its sum is not stored"
        raise AlreadyCommitted(why, done.id, session_of_commit(reply.token))
    return total


class _Committed(NamedTuple):
    reply: Reply
    attempts: int

    @property
    def id(self) -> str:
        return self.reply.id

    @property
    def replayed(self) -> bool:
        return self.reply.replayed


def _at_once(
    settings: Settings,
    sidecar: Sidecar,
    steps: bytes,
    level: Level,
    options: Options,
    retried: type[AftError],
) -> Flow[_Committed]:
    """Commit steps under an id, in one request."""
    now_s = settings.clock()
    until, once = now_s + checked_deadline(options.deadline), options.once()
    if once is None:
        fields = generated_once(sidecar.take_id()) + WANTS_ID
    else:
        yield from _flows.outlasting(settings, functools.partial(options.mend_id, settings, once), until)
        fields, now_s = Request(once=once).SerializeToString(), settings.clock()
    if _telemetry.is_on():
        fields += Request(traceparent=_telemetry.traceparent()).SerializeToString()
    session = settings.session.fields(sidecar.is_local)
    message = b"".join((BEGIN, steps, COMMIT, fields, ISOLATIONS[level], session))
    first: Reply | AftError
    try:
        first = yield (
            message,
            _flows.outcome_wait_s(settings, max(until, now_s + settings.commit_deadline_s)),
        )
    except AftError as error:
        first = error
    if isinstance(first, AftError) or first.HasField("error") or first.replayed:
        return (yield from _repeat(settings, sidecar, parsed(message), first, (now_s, until), retried))
    sidecar.keep_id(first.next_id)
    settings.session.add(first.token, sidecar.is_local)
    return _Committed(first, 1)


def _repeat(
    settings: Settings,
    sidecar: Sidecar,
    request: Request,
    first: Reply | AftError,
    times: tuple[float, float],
    retried: type[AftError],
) -> Flow[_Committed]:
    """Go on after the ``first`` answer to `_at_once`. ``times``: when it was sent, and its deadline."""
    (began, until), id = times, scoped(request.once.scope, request.once.id)  # noqa: A001
    unread = [(first, began)]

    def send() -> Flow[Reply]:
        answer, sent_s = unread.pop() if unread else (None, settings.clock())
        commit_until = max(until, sent_s + settings.commit_deadline_s)
        reply = yield from _flows.decide(settings, request, id, commit_until, answer)
        sidecar.keep_id(reply.next_id)
        if not reply.HasField("error"):
            return reply
        error = error_of(reply, reply.id or id)
        if reply.state == v1.STATE_COMMITTED and isinstance(error, RetryableError):
            # Only the result is missing, so the error must not say that nothing took effect.
            done = _flows.already_committed(settings, reply, id)
            return (yield from _flows.find_replay(settings, request.once, until, done)) or reply
        raise error

    failures = 0
    while True:
        try:
            reply = yield from _flows.outlasting(settings, send, until)
        except AftError as error:
            failures += 1
            wait_s = pause_s(settings, settings.policy, failures, until, settings.clock() - began, error)
            if wait_s is None or not isinstance(error, retried):
                count_tries(error, failures)
                raise
            retry = Retry(id, failures, error, wait_s)
            if request.once.is_generated and error.reason == "settled_aborted":
                id = request.once.id = sidecar.take_id()  # noqa: A001
        else:
            _flows.note_commit(settings, reply)
            return _Committed(reply, failures + 1)
        yield from _flows.retry_after(settings, retry)
        began = settings.clock()


def run(
    settings: Settings, sidecar: Sidecar, call: Callable[[Attempt], Any], options: Options
) -> Flow[Result[Any]]:
    """Run a function in the enclosing transaction on the sidecar, or in a new one."""
    nested = settings.nested if options.nested is None else checked_nested(options.nested)
    # An id names a transaction, so a call with an id cannot be a part of another transaction.
    is_separate = nested == "separate" or (nested == "join" and options.id is not None)
    outer = None if is_separate else _nesting.enclosing(sidecar.address)
    if outer is None:
        return _telemetry.traced("aft.run", _Run(settings, sidecar, call, options).flow())
    if nested == "refuse":
        why = "a transaction runs already, and this call has nested='refuse'"
        raise InvalidRequest(why, outer.tell_id())
    return _run_joined(settings, outer, call, options)


def _run_joined(
    settings: Settings, outer: Attempt, call: Callable[[Attempt], Any], options: Options
) -> Flow[Result[Any]]:
    """Run a function once. Retries and the commit belong to the enclosing transaction."""

    def call_once() -> Flow[Any]:
        return (yield lambda: call(outer))

    # Wrong options are errors here, too.
    options.once()
    value = yield from outer.nest(call_once(), settings.level(options.isolation), options.session())
    return Result(outer.tell_id(), value, False, 1, None, joined=True)


class _Run:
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
        #: The last attempt that has begun, and its error.
        self._last: tuple[Attempt, BaseException] | None = None

    def flow(self) -> Flow[Result[Any]]:
        settings, options = self._settings, self._options
        while True:
            attempt, has_run, began = self._new_attempt(), False, settings.clock()
            try:
                if options.id is not None and "." in options.id:
                    yield from _flows.outlasting(
                        settings, lambda: options.mend_id(settings, self._once), self._until
                    )
                if self._once is not None or self._keys or not attempt.can_begin_later():
                    yield from attempt.begin(
                        self._keys, max(min(self._wait_s, (self._until - began) / 2), 0)
                    )
                has_run, began = True, settings.clock()
                value = yield from attempt.run(self._in_block(attempt), self._until)
                token = attempt.token if attempt.has_committed else None
                return results.result_of_run(attempt.tell_id(), value, self._failures + 1, token)
            except GeneratorExit:
                raise
            except BaseException as error:
                if not attempt.is_of_this_process:
                    raise
                next_step = yield from self._after_failure(
                    attempt, error, has_run, settings.clock() - began
                )
            if isinstance(next_step, Result):
                return next_step
            try:
                yield from _flows.retry_after(settings, next_step)
            except GeneratorExit:
                raise
            except BaseException:
                yield from self._abort_last()
                raise

    def _new_attempt(self) -> Attempt:
        attempt = Attempt(self._settings, self._sidecar, self._level, self._after)
        attempt.once, attempt.waits_until, attempt.stays = self._once, self._until, True
        attempt.traceparent = _telemetry.traceparent()
        if self._options.id is not None:
            attempt.stores_result, attempt.serializer = True, self._options.serializer
            attempt.after = (*self._options.brought(), *attempt.after)
        return attempt

    def _in_block(self, attempt: Attempt) -> Flow[Any]:
        """Call the function so that the calls in it can join its attempt."""
        block = Block(attempt, self._sidecar.address)
        try:
            value = yield lambda: self._call(attempt)
        except BaseException:
            block.close(has_failed=True)
            raise
        block.close(has_failed=False)
        return value

    def _after_failure(
        self, attempt: Attempt, error: BaseException, has_run: bool, took_s: float
    ) -> Flow[Result[Any] | Retry]:
        """Decide on a replay or a retry, or raise the error."""
        settings, has_own_id = self._settings, self._options.id is not None
        if self._once is None and attempt.id:
            self._once = v1.Once(id=attempt.id, is_generated=True)
        for one in single_errors(error):
            if isinstance(one, AlreadyCommitted) and (
                not has_run or (attempt.id and attempt.id == one.id)
            ):
                return (yield from self._replay(one, attempt.replay, self._failures + has_run))
        self._failures += 1
        attempt.give_up()
        self._last = (attempt, error) if attempt.name else self._last
        wait_s = pause_s(settings, self._policy, self._failures, self._until, took_s, error)
        if wait_s is not None and is_retryable(error, begun=has_run):
            takes_turns = self._sidecar.limits is not None and isinstance(error, Conflict)
            if takes_turns and self._failures <= TURN_TRIES_MAX:
                wait_s = 0.0
            # A duplicate that fences an attempt is alive. Otherwise the running attempt may be ours.
            is_fenced = isinstance(error, TransactionAborted) and error.reason == "fenced"
            if is_fenced or attempt.name:
                self._wait_s = WAIT_MAX_S if is_fenced and self._options.wait else 0.0
            return Retry(attempt.id or self._options.id, self._failures, error, wait_s)
        count_tries(error, self._failures)
        yield from self._abort_last()
        # A duplicate that has taken effect may have caused the failure. No retry finds that out.
        if has_own_id and self._once is not None and isinstance(error, TransactionAborted):
            reply = yield from _flows.look_for_replay(settings, self._once)
            if reply is not None:
                done = _flows.already_committed(settings, reply, None)
                return (yield from self._replay(done, reply, self._failures))
        raise error

    def _replay(self, done: AlreadyCommitted, reply: Reply | None, tries: int) -> Flow[Result[Any]]:
        once = self._once or v1.Once(id=done.id)
        replay = yield from _replay(self._settings, self._options, once, done, reply, self._until)
        session = Token.merge((Token(commits=commits_of(self._after)), replay.token or Token()))
        return dataclasses.replace(replay, attempts=tries, token=session)

    def _abort_last(self) -> Flow[None]:
        """Free what the sidecar holds for the last attempt, since no new attempt fences it."""
        if self._last is not None:
            attempt, error = self._last
            yield from _flows.abort_quietly(attempt.name, attempt.id, error)


def _replay(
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
        reply = yield from _flows.find_replay(settings, once, until, done if is_confirmed else None)
    id = (reply and reply.id) or done.id or once.id  # noqa: A001
    token = (reply and session_of_commit(reply.token)) or done.token
    # The client of a DAG's function may have found the commit.
    for commit in commits_of(token):
        settings.session.add(commit)
    if options.id is None:
        return Result(id, None, True, 0, token)
    has_value, value = (
        (False, None) if reply is None else results.loaded(reply.result, options.serializer, id)
    )
    return Result(id, value, True, 0, token, has_value=has_value)


def run_dag(
    settings: Settings, sidecar: Sidecar, call: Callable[[str], Any], options: Options
) -> Flow[Result[Any]]:
    """Call the function that runs a DAG, and retry until the transaction id has taken effect.

    An unknown outcome is retried, too: the id takes effect at most once, and the next attempt learns the
    outcome. A try that has met a restart does not count against the retries of the policy.
    """
    until, policy = settings.clock() + checked_deadline(options.deadline), options.policy(settings)
    level, once = settings.level(options.isolation), options.once() or v1.Once(id=new_id())
    yield from _flows.outlasting(settings, lambda: options.mend_id(settings, once), until)
    # Another client may begin the transaction, and the id is all that it gets.
    id = once.id = scoped(once.scope, once.id)  # noqa: A001
    once.scope, failures, counted = "", 0, 0
    #: An earlier try may have committed.
    is_unknown = False
    while True:
        began = settings.clock()
        try:
            value = yield lambda: call(in_session(id, settings.session))
            if isinstance(value, Uncommitted):
                _check_is_of(value, id)
                attempt = yield from join(settings, sidecar, level, value.tokens)
                attempt.once, attempt.serializer = once, options.serializer
                attempt.stores_result = options.id is not None
                token = yield from attempt.finish(value.value, until)
                return Result(attempt.id, value.value, False, failures + 1, token)
            if options.isolation is not None:
                raise InvalidRequest(
                    "the functions have committed, and run_dag can guard only what it commits itself: "
                    "return aft.Uncommitted, or give isolation to the first step, and not to run_dag",
                    id,
                )
        except GeneratorExit:
            raise
        except BaseException as error:
            failures += 1
            if (done := _find_already_committed(error, id)) is not None:
                replay = yield from _replay(settings, options, once, done, None, until)
                return dataclasses.replace(replay, attempts=failures)
            count_tries(error, failures)
            if not is_retryable(error, begun=False):
                if is_unknown and isinstance(error, Exception):
                    raise _unknown_after(error, id) from error
                raise
            is_unknown = is_unknown or any(
                isinstance(one, OutcomeUnknown) for one in single_errors(error)
            )
            counted += not all(map(is_restart, single_errors(error)))
            wait_s = pause_s(settings, policy, counted, until, settings.clock() - began, error)
            if wait_s is None:
                replay = yield from _give_up_dag(settings, options, once, error, is_unknown)
                return dataclasses.replace(replay, attempts=failures)
            retry = Retry(id, failures, error, wait_s)
        else:
            reply = yield from _flows.find_replay(settings, once, until, needs_result=False)
            if reply is None:
                refused = InvalidRequest("the functions are done, and none of them has committed", id)
                raise _unknown_after(refused, id) if is_unknown else refused
            return Result(reply.id or id, value, False, failures + 1, session_of_commit(reply.token))
        yield from _flows.retry_after(settings, retry)


def _give_up_dag(
    settings: Settings, options: Options, once: v1.Once, error: BaseException, is_unknown: bool
) -> Flow[Result[Any]]:
    """Raise the error of a DAG's last try, unless a duplicate has taken effect."""
    if isinstance(error, TransactionAborted) and not is_unknown:
        reply = yield from _flows.look_for_replay(settings, once)
        if reply is not None:
            done = _flows.already_committed(settings, reply, once.id)
            return (yield from _replay(settings, options, once, done, reply, settings.clock()))
    if is_unknown and not isinstance(error, OutcomeUnknown):
        raise _unknown_after(error, once.id) from error
    raise error


def _check_is_of(dag: Uncommitted[Any], id: str) -> None:  # noqa: A002
    """Refuse the tokens of another transaction: it would take effect again with each retry."""
    for token in as_tuple(dag.tokens):
        of = token.id or id_of_attempt(token.attempt)
        if token.attempt and not _is_successor(of, id):
            raise InvalidRequest(
                "the functions began another transaction: begin it with step(id=id)", id
            )


def _unknown_after(error: BaseException, id: str) -> OutcomeUnknown:  # noqa: A002
    """Make the error for a failed last try, if an earlier try may still take effect."""
    return OutcomeUnknown(f"an earlier try may have committed, and the last one failed: {error}", id)


def _is_successor(found: str | None, id: str) -> bool:  # noqa: A002
    """Whether ``found`` is ``id`` or one of its successors."""
    for _ in range(SUCCESSORS_MAX):
        if found == id:
            return True
        id = successor(id)  # noqa: A001
    return False


def _find_already_committed(error: BaseException, id: str) -> AlreadyCommitted | None:  # noqa: A002
    """Find the error which says that ``id`` has taken effect, also inside an exception group."""
    found = (one for one in single_errors(error) if isinstance(one, AlreadyCommitted))
    return next((done for done in found if _is_successor(done.id, id)), None)
