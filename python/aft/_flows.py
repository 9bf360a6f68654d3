"""The client's side of the protocol: begin, continue, commit, abort, resolve, and run with retries."""

from __future__ import annotations

import builtins
import contextlib
import functools
import random
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from aft import _telemetry
from aft._attempt_id import AttemptId, transaction_id_of
from aft._effects import Flow, ask, pause
from aft._error_codes import COMMITTED_ALREADY, exception_for
from aft._isolation import Level
from aft._nesting import Nested
from aft._requests import Abort, Commit, Continue, LookUp, Start, Status, Tag
from aft._restarts import is_restart, outlasting, poll_pause_s
from aft._session import IdInSession, Session
from aft._wire import anna_pb2 as anna
from aft.codecs import BYTES, Codec
from aft.errors import (
    AftError,
    AlreadyCommitted,
    Conflict,
    InvalidRequest,
    OutcomeUnknown,
    RetryableError,
    SidecarUnavailable,
    TransactionAborted,
    UsedAfterCommit,
)
from aft.ids import has_check_bits, id_if_attempt, id_of_attempt, name_of_id, nonce_of, successor
from aft.policy import Retry, RetryPolicy
from aft.results import Outcome
from aft.tokens import START_COMMITS_MAX, Token, attempt_of_commit, session_of_commit

SUCCESSORS_MAX = 1024
"""How many successors of an aborted id are tried."""

CONFLICT_PAUSE_TRIES = 8
"""The longest pause after a conflict, as a multiple of the duration of a try."""

CONFLICT_PAUSE_MAX_S = 0.2
"""The longest pause after a conflict, however long the try took, in seconds."""

QUIET_ABORT_S = 1.0
"""How long to wait for the answer to an abort whose outcome changes nothing, in seconds."""

_DECIDE = "ask"
"""A commit of the attempt ``<id>.ask`` returns the id's outcome. An open id becomes ABORTED."""

_PEEK = "look"
"""A commit of the attempt ``<id>.look`` returns the id's outcome. An open id stays open."""

_NOT_CONFIRMED = "the outcome is not known yet"
"""The answer about an outcome that the store has not told begins with this text."""


def _draw() -> float:
    # A pickled `random.random` would carry its state along, and all receivers would pause alike.
    # So would processes that were forked without Python's hooks, if they used that generator.
    return random.SystemRandom().random()


@dataclass
class Settings:
    """The options, clock, random numbers and retry policy of a client."""

    #: How long to wait for one answer.
    deadline_s: float
    #: How long to repeat a commit whose outcome is not known.
    commit_deadline_s: float
    #: How long to wait for one answer to a commit or an abort.
    outcome_s: float
    #: How long a call without a deadline of its own waits for a sidecar that restarts.
    restart_deadline_s: float
    #: The isolation of transactions that name none.
    isolation: Level = Level.READ_ATOMIC
    clock: Callable[[], float] = time.monotonic
    draw: Callable[[], float] = field(default=_draw)
    policy: RetryPolicy = field(default_factory=RetryPolicy)
    codec: Codec[Any] = BYTES
    nested: Nested = "join"
    on_retry: Callable[[Retry], object] | None = None
    #: Copies of the settings, such as those for another codec, share the session.
    session: Session = field(default_factory=Session)

    def level(self, isolation: str | None) -> Level:
        """Check the isolation that a call names, or give the default."""
        return self.isolation if isolation is None else Level.parse(isolation)


def begin(
    settings: Settings,
    id: str | None,  # noqa: A002
    after: Sequence[bytes] = (),
    isolation: Level = Level.READ_ATOMIC,
) -> Flow[Tag]:
    """Begin an attempt that reads the commits ``after``, and those of the client's session.

    If the id was aborted, its successor is used.
    """
    brought = id.commits if isinstance(id, IdInSession) else ()
    after = tuple(dict.fromkeys((*settings.session.commits(), *brought, *after)))[-START_COMMITS_MAX:]
    if id is not None:
        id = yield from meant_id(settings, id)  # noqa: A001
    for _ in range(SUCCESSORS_MAX):
        tag = yield from ask(Start(id, after, isolation), settings.deadline_s)
        if tag.status is Status.RUNNING and tag.id:
            return tag
        if tag.status is Status.COMMITTED:
            raise _already_committed(settings, tag, id or id_of_attempt(tag.id))
        if id is None or tag.status is Status.RUNNING or tag.error == anna.INVALID:
            raise exception_for(tag.error, tag.detail, id)
        id = successor(id)  # noqa: A001
    raise InvalidRequest(f"this id and its next {SUCCESSORS_MAX} successors are aborted", id)


def meant_id(settings: Settings, given: str) -> Flow[str]:
    """Give the transaction id for a caller's id, which is the id itself unless it names an attempt.

    Any text can be an id, so the form is no proof. Proofs are the check bits of the nonce, or a commit
    of this very attempt.
    """
    if isinstance(given, AttemptId) and given.transaction_id:
        return given.transaction_id
    found = id_if_attempt(given)
    if found is None or has_check_bits(given):
        return found or str(given)
    tag = yield from _look_up(found, settings.outcome_s)
    if tag.error == anna.UNDECIDED and tag.detail.startswith(_NOT_CONFIRMED):
        raise OutcomeUnknown(tag.detail, str(given))
    return found if nonce_of(attempt_of_commit(tag.token)) == nonce_of(given) else str(given)


def _look_up(id: str, within_s: float) -> Flow[Tag]:  # noqa: A002
    return ask(LookUp(AttemptId(f"{name_of_id(id)}.{_PEEK}", id)), within_s)


def find_commit(settings: Settings, id: str, until: float) -> Flow[AlreadyCommitted | None]:  # noqa: A002
    """Find the commit of an id whose work has ended. This fences the attempts that still run."""
    failures = 0
    while True:
        try:
            tag = yield from begin(settings, id)
        except AlreadyCommitted as done:
            return done
        except (RetryableError, SidecarUnavailable, OutcomeUnknown) as error:
            failures += 1
            wait_s = pause_s(settings, RetryPolicy(), failures, until, error=error)
            if wait_s is None:
                raise OutcomeUnknown(f"the functions are done, but: {error.message}", id) from error
        else:
            yield from abort_quietly(tag.id, None)
            return None
        yield from pause(wait_s)


def look_for_commit(settings: Settings, id: str) -> Flow[AlreadyCommitted | None]:  # noqa: A002
    """Find the commit of an id or of its successor, if that is quick. Never raises ``AftError``."""
    tried = id
    with contextlib.suppress(AftError):
        for _ in range(SUCCESSORS_MAX):
            tag = yield from _look_up(tried, QUIET_ABORT_S)
            if tag.status is Status.RUNNING:
                break
            if tag.status is Status.COMMITTED:
                # Only a start tells which successor has committed. Earlier, it would fence a duplicate.
                return (yield from find_commit(settings, id, settings.clock()))
            tried = successor(tried)
    return None


def continue_attempt(
    settings: Settings, attempt: str, upstream: str, isolation: Level = Level.READ_ATOMIC
) -> Flow[Tag]:
    """Continue on this node an attempt that ran on the node ``upstream``."""
    tag = yield from ask(Continue(attempt, upstream, isolation), settings.deadline_s)
    # The refusal may quote the node upstream. An abort finds out whether the id has committed.
    if tag.error == anna.INVALID or COMMITTED_ALREADY in tag.detail:
        try:
            yield from abort(settings, attempt)
        except AlreadyCommitted as done:
            raise UsedAfterCommit(done.message, done.id, done.token) from None
    if tag.error != anna.NO_ERROR:
        raise exception_for(tag.error, tag.detail, transaction_id_of(attempt), attempt)
    return tag


def catch_up(settings: Settings, commits: Sequence[bytes]) -> Flow[None]:
    """Make this node read commits, so that a transaction which continues here sees them."""
    if commits:
        # Only a start can name commits.
        tag = yield from begin(settings, None, commits)
        yield from ask(Abort(tag.id), settings.deadline_s)


def commit(
    settings: Settings,
    attempt: str,
    addresses: Sequence[str] = (),
    until: float | None = None,
    isolation: Level = Level.READ_ATOMIC,
) -> Flow[Tag]:
    """Commit, and repeat the commit until its outcome is known or the time is over.

    A repeated commit is safe: a transaction id has one outcome.
    """
    tag = yield from _decide(settings, Commit(attempt, addresses, isolation), until)
    if tag.status is Status.ABORTED:
        error = tag.error if tag.error != anna.NO_ERROR else anna.RETRY
        raise exception_for(error, tag.detail, transaction_id_of(attempt), attempt)
    return tag


def resolve(
    settings: Settings, attempt: str, until: float | None = None, *, is_repeatable: bool = True
) -> Flow[Outcome]:
    """Find the outcome of an attempt whose commit was sent, by repeating the commit.

    A commit that named branches or an isolation is not repeated: without them, it could commit a part of
    the writes, or lose an update. An abort takes its place, which is answered COMMITTED if the commit
    has taken effect.
    """
    request = Commit(attempt) if is_repeatable else Abort(attempt)
    try:
        tag = yield from _decide(settings, request, until)
    except TransactionAborted:
        # The sidecar does not know the attempt, so the attempt has not committed.
        return Outcome.ABORTED
    if tag.error == anna.INVALID:
        raise exception_for(tag.error, tag.detail, transaction_id_of(attempt), attempt)
    return Outcome.COMMITTED if tag.status is Status.COMMITTED else Outcome.ABORTED


def resolve_id(settings: Settings, id: str, until: float | None = None) -> Flow[Outcome]:  # noqa: A002
    """Find the outcome of a transaction id. This does not commit an attempt that still runs."""
    try:
        id = yield from meant_id(settings, id)  # noqa: A001
        outcome = yield from resolve(settings, AttemptId(f"{name_of_id(id)}.{_DECIDE}", id), until)
        if outcome is Outcome.ABORTED:
            outcome = yield from resolve_successors(settings, id, until)
    except OutcomeUnknown as unknown:
        raise OutcomeUnknown(unknown.message, id) from None
    return outcome


def resolve_successors(settings: Settings, id: str, until: float | None = None) -> Flow[Outcome]:  # noqa: A002
    """Find out whether an aborted id has taken effect under one of its successors."""
    for _ in range(SUCCESSORS_MAX):
        id = successor(id)  # noqa: A001
        try:
            peek = Commit(AttemptId(f"{name_of_id(id)}.{_PEEK}", id))
            tag = yield from _decide(settings, peek, until)
        except TransactionAborted:
            # This successor has no outcome and no running attempt.
            return Outcome.ABORTED
        if tag.status is Status.COMMITTED:
            return Outcome.COMMITTED
    return Outcome.ABORTED


def _decide(settings: Settings, request: Commit | Abort, until: float | None) -> Flow[Tag]:
    """Repeat a commit or an abort until the answer is COMMITTED or ABORTED."""
    if until is None:
        until = settings.clock() + settings.commit_deadline_s
    transaction_id = transaction_id_of(request.attempt)
    failures, is_sent, why, reason = 0, False, "the outcome is not known yet", ""
    while True:
        # A request or its answer can be lost, so one answer is not waited for until the end.
        within_s = max(min(settings.outcome_s, until - settings.clock()), 0.001)
        is_away = False
        try:
            tag = yield from ask(request, within_s)
        except SidecarUnavailable as error:
            is_sent = is_sent or error.sent
            if not is_sent:
                raise
            why, is_away = error.message, error.is_restart
        else:
            is_sent, reason = True, tag.detail or reason
            if tag.status is not Status.RUNNING:
                _add_to_session(settings, tag)
                return tag
            # The sidecar refuses the request, or does not know the attempt: its writes take no effect.
            if tag.error in (anna.INVALID, anna.RETRY):
                raise exception_for(tag.error, tag.detail, transaction_id, request.attempt)
        failures += 1
        draw = settings.draw()
        wait_s = poll_pause_s(draw) if is_away else settings.policy.pause_s(failures, draw)
        if settings.clock() + wait_s >= until:
            is_repeatable = isinstance(request, Commit) and request.is_repeatable
            raise OutcomeUnknown(reason or why, transaction_id, str(request.attempt), is_repeatable)
        _telemetry.report_repeated_commit(request.attempt, reason or why)
        yield from pause(wait_s)


def abort(settings: Settings, attempt: str) -> Flow[None]:
    """Abort an attempt. Raises ``AlreadyCommitted`` if its transaction id has committed."""
    tag = yield from ask(Abort(attempt), settings.outcome_s)
    if tag.status is Status.COMMITTED:
        raise _already_committed(settings, tag, transaction_id_of(attempt))
    # RETRY means that the sidecar does not know the attempt: its writes take no effect.
    if tag.status is Status.RUNNING and tag.error != anna.RETRY:
        error = tag.error if tag.error != anna.NO_ERROR else anna.UNDECIDED
        raise exception_for(error, tag.detail, transaction_id_of(attempt), attempt)


def _add_to_session(settings: Settings, tag: Tag) -> None:
    if tag.token and session_of_commit(tag.token) is not None:
        settings.session.add(tag.token)


def _already_committed(settings: Settings, tag: Tag, id: str | None) -> AlreadyCommitted:  # noqa: A002
    _add_to_session(settings, tag)
    return AlreadyCommitted("the transaction has taken effect before", id, session_of_commit(tag.token))


def abort_quietly(attempt: str, why: BaseException | None) -> Flow[None]:
    """Free what the sidecar holds for a failed attempt. Never raises an error of its own.

    ``why`` is the error of the attempt. No abort is sent in these cases:

    - The sidecar has ended the attempt itself, or does not answer.
    - The outcome is not known, so the attempt may have committed.
    - This process was forked from the process that began the attempt.
    """
    if isinstance(attempt, AttemptId) and not attempt.is_of_this_process:
        return
    needs_none = (TransactionAborted, SidecarUnavailable, OutcomeUnknown, AlreadyCommitted)
    # An error of another transaction tells nothing about this attempt.
    if isinstance(why, needs_none) and why.id is not None and why.id == transaction_id_of(attempt):
        return
    try:
        yield from ask(Abort(attempt), QUIET_ABORT_S)
    except AftError:
        return


@dataclass
class RunResult:
    """A run that has taken effect; the fields mean the same as those of `aft.Result`."""

    id: str
    value: Any
    replayed: bool
    attempts: int
    token: Token | None
    joined: bool = False
    has_value: bool = True


def run(
    settings: Settings,
    policy: RetryPolicy,
    id: str | None,  # noqa: A002
    after: Sequence[bytes],
    until: float,
    isolation: Level,
    run_once: Callable[[Tag], Flow[tuple[Any, Token | None]]],
    retried: Callable[[BaseException], bool] = lambda _: True,
) -> Flow[RunResult]:
    """Run a function in a transaction, and retry until the transaction has committed.

    All attempts use the transaction id of the first. A new attempt fences the earlier one. If the
    earlier one has committed, the sidecar says so, and the function does not run again.

    ``retried`` chooses among the errors that allow a retry.
    """
    failures, may_have_duplicate = 0, id is not None
    #: The last attempt that has begun, and its error.
    last: tuple[str, BaseException] | None = None
    while True:
        tag = None
        began = settings.clock()
        try:
            start = functools.partial(begin, settings, id, after, isolation)
            tag = yield from outlasting(settings, start, until)
            id, began = transaction_id_of(tag.id), settings.clock()  # noqa: A001
            value, token = yield from run_once(tag)
            return RunResult(id or "", value, False, failures + 1, token)
        except GeneratorExit:
            raise
        except BaseException as error:
            if tag is not None and isinstance(tag.id, AttemptId) and not tag.id.is_of_this_process:
                raise
            done = yield from _commit_told_by(settings, error, None if tag is None else id, until)
            if done is not None:
                return _replay(done, after, failures + (tag is not None))
            failures += 1
            last = last if tag is None else (tag.id, error)
            took_s = settings.clock() - began
            wait_s = pause_s(settings, policy, failures, until, took_s, error)
            if wait_s is None or not (is_retryable(error, begun=tag is not None) and retried(error)):
                count_tries(error, failures)
                yield from _abort_last(last)
                # A duplicate that has taken effect may have caused the failure. No retry finds that out.
                if id is not None and may_have_duplicate and isinstance(error, TransactionAborted):
                    done = yield from look_for_commit(settings, id)
                    if done is not None:
                        return _replay(done, after, failures)
                raise
            retry = Retry(id, failures, error, wait_s)
        try:
            yield from retry_after(settings, retry)
        except GeneratorExit:
            raise
        except BaseException:
            yield from _abort_last(last)
            raise


def _commit_told_by(
    settings: Settings, error: BaseException, begun_id: str | None, until: float
) -> Flow[AlreadyCommitted | None]:
    """Find the error which says that the id of a run has taken effect, also in an exception group.

    ``begun_id`` is the id of the attempt that has failed; ``None`` if the start has failed.
    """
    for one in single_errors(error):
        if isinstance(one, AlreadyCommitted) and begun_id in (None, one.id):
            # The refusal of a read or a write has no session token, and the store has not confirmed it.
            if begun_id is not None and isinstance(one, UsedAfterCommit) and one.token is None:
                return (yield from find_commit(settings, begun_id, until)) or one
            return one
    return None


def _replay(done: AlreadyCommitted, after: Sequence[bytes], tries: int) -> RunResult:
    session = Token.merge((Token(commits=tuple(after)), done.token or Token()))
    return RunResult(done.id or "", None, True, tries, session)


def retry_after(settings: Settings, retry: Retry) -> Flow[None]:
    """Report a retry, and wait until it may begin."""
    _telemetry.report_retry(retry, settings.on_retry)
    yield from pause(retry.pause_s)


def count_tries(error: BaseException, tries: int) -> None:
    """Note the number of tries in the error that may end a run."""
    if isinstance(error, AftError):
        error.attempts = tries


def _abort_last(last: tuple[str, BaseException] | None) -> Flow[None]:
    """Free what the sidecar holds for the last attempt, since no new attempt fences it."""
    if last is not None:
        yield from abort_quietly(*last)


def pause_s(
    settings: Settings,
    policy: RetryPolicy,
    failures: int,
    until: float,
    took_s: float = 0.0,
    error: BaseException | None = None,
) -> float | None:
    """How long to wait before the next try; ``None`` if there is no next try.

    A conflict means that another transaction has committed, so the next try need not wait for anything.
    The pause only spreads the tries of functions that compete. Without it, most of their tries would be
    in vain, and take time from the one that succeeds.

    Two processes that try one id fence each other's attempts. One of them succeeds only if the other
    waits for as long as a try takes. So from the second failure on, the pause can be twice as long as
    the last try.

    After a restart, the pause does not grow with the failures. It grows with the duration of the try,
    because a DAG runs its first functions again and again while the node of a later one is away.
    """
    left_s = until - settings.clock()
    # Written so that NaN allows no retry, either.
    if policy.is_last(failures) or not left_s > 0:
        return None
    draw = settings.draw()
    if error is not None and any(isinstance(one, Conflict) for one in single_errors(error)):
        return min(draw * min(took_s * CONFLICT_PAUSE_TRIES, CONFLICT_PAUSE_MAX_S), left_s)
    if is_restart(error):
        return min(max(poll_pause_s(draw), draw * min(took_s, policy.longest_pause_s)), left_s)
    try_s = draw * 2 * took_s if failures > 1 else 0.0
    return min(max(policy.pause_s(failures, draw), try_s), left_s)


_GROUP: Any = vars(builtins).get("BaseExceptionGroup", ())
"""The exception of ``asyncio.TaskGroup``. Python 3.10 has neither."""


def single_errors(error: BaseException) -> list[BaseException]:
    """Give the errors in an exception group and in its groups, or else the error itself."""
    group: Any = error
    if isinstance(error, _GROUP):
        return [single for one in group.exceptions for single in single_errors(one)]
    return [error]


def is_retryable(error: BaseException, begun: bool) -> bool:
    """Whether a new attempt may follow an error. ``begun`` says whether the failed attempt had begun.

    Before an attempt has begun, ``OutcomeUnknown`` is retryable: the sidecar begins no attempt before it
    knows the outcome of the earlier ones.
    """
    kinds = (RetryableError, SidecarUnavailable, *(() if begun else (OutcomeUnknown,)))
    return all(isinstance(one, kinds) for one in single_errors(error))
