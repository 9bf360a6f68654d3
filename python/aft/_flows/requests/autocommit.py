"""The calls that need no running transaction. Each takes one request, unless that fails."""

from __future__ import annotations

import functools
from typing import NamedTuple

from aft import _telemetry, results
from aft._flows.base import dead_letters, outcomes, retries
from aft._flows.base.options import Options
from aft._flows.base.retries import advised_pause_s, count_tries, pause_s
from aft._flows.base.settings import Settings, checked_deadline
from aft._protocol.arguments import (
    Lifetime,
    checked_amount,
    checked_key,
)
from aft._protocol.encoding import (
    BEGIN,
    COMMIT,
    FRESH,
    ISOLATIONS,
    WANTS_ID,
    Encoded,
    add_step,
    generated_once,
    get_step,
    parsed,
)
from aft._protocol.flow import Flow, NeedsId, Reply, Request
from aft._protocol.replies import error_of, ttl_of
from aft._protocol.sidecar import Sidecar, SidecarInfo, info_of
from aft._wire import v1_pb2 as v1
from aft.errors import (
    AftError,
    AlreadyCommitted,
    Conflict,
    InvalidRequest,
    OutcomeUnknown,
    RetryableError,
    TransactionAborted,
    UnexpectedValue,
    WrongType,
    quoted,
)
from aft.ids import scoped
from aft.policy import (
    Level,
    Retry,
)
from aft.results import Outcome
from aft.tokens import session_of_commit


def info(settings: Settings) -> Flow[SidecarInfo]:
    """Ask the sidecar what it can do."""
    return info_of((yield from retries.ask_patiently(settings, Request(wants_limits=True))).limits)


def resolve(
    settings: Settings, what: str | OutcomeUnknown, scope: str | None, deadline: float | None
) -> Flow[Outcome]:
    """Find the outcome of a transaction, given its id or its ``OutcomeUnknown``."""
    until = None if deadline is None else settings.clock() + checked_deadline(deadline)
    if not isinstance(what, (str, OutcomeUnknown)):
        raise WrongType(f"resolve takes an id or an OutcomeUnknown, not {quoted(what)}")
    if isinstance(what, OutcomeUnknown) and what.attempt is not None:
        return (yield from outcomes.resolve_attempt(settings, what, until))
    # An error names the id in use, which is in no scope.
    options = Options(what, scope) if isinstance(what, str) else Options(what.id)
    once = options.once()
    if once is None:
        raise InvalidRequest("this write was not part of a transaction with an id: read the key")
    yield from options.mend_id(settings, once)
    return (yield from outcomes.resolve_id(settings, once, until))


def read(settings: Settings, sidecar: Sidecar, fields: bytes, fresh: bool | None) -> Flow[Reply]:
    """Take a step without a transaction, in the client's session."""
    if settings.is_fresh(fresh) or (fresh is None and settings.asks_store):
        fields += FRESH
    session = settings.session
    news = session.news
    if news is not session.seen:
        fields += session.fields(sidecar.is_local)
    reply = yield from retries.ask_patiently(settings, parsed(fields))
    if sidecar.is_local:
        session.seen = news
    return reply


def ttl(settings: Settings, sidecar: Sidecar, key: str) -> Flow[float | None]:
    """Read the rest of a key's lifetime without a transaction."""
    reply = yield from read(settings, sidecar, get_step(checked_key(key)), None)
    return ttl_of(reply.results[0].entries[0], settings.wall_clock())


def read_again(settings: Settings, message: Encoded, error: AftError) -> Flow[Reply]:
    """Repeat a read without a transaction that has met a restart. Raises any other error."""
    request, until = parsed(message), settings.clock() + settings.restart_deadline_s
    yield retries.restart_pause_s(settings, error, until, False)
    return (
        yield from retries.outlasting(
            settings, lambda: retries.ask(request, settings.deadline_s), until, True
        )
    )


def write_again(settings: Settings, sidecar: Sidecar, message: Encoded, error: Exception) -> Flow[None]:
    """Write under an id what has met a restart or a conflict, or needs an id. Raises other errors."""
    # A write with `keep_ttl` reads its key, so it can conflict.
    if not (
        isinstance(error, (NeedsId, Conflict))
        or (isinstance(error, RetryableError) and error.is_restart)
    ):
        raise error
    options = Options(deadline=settings.restart_deadline_s)
    yield from _at_once(settings, sidecar, bytes(message), None, options, TransactionAborted)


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
        settings.session.note_check(key)
        return False
    return True


def increment(
    settings: Settings, sidecar: Sidecar, key: str, by: int, lifetime: Lifetime, options: Options
) -> Flow[int]:
    """Add to a counter in one request. Returns the sum."""
    step, options.name = add_step(key, checked_amount(by), lifetime), f"increment {key}"
    done = yield from _telemetry.traced(
        "aft.run", _at_once(settings, sidecar, step, settings.isolation, options, RetryableError)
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
    level: Level | None,
    options: Options,
    retried: type[AftError],
) -> Flow[_Committed]:
    """Commit steps under an id, in one request."""
    now_s = settings.clock()
    until, once = now_s + checked_deadline(options.deadline), options.once()
    if once is None:
        fields = generated_once(sidecar.take_id()) + WANTS_ID
    else:
        yield from retries.outlasting(
            settings, functools.partial(options.mend_id, settings, once), until
        )
        fields, now_s = Request(once=once).SerializeToString(), settings.clock()
    if _telemetry.is_on():
        fields += Request(traceparent=_telemetry.traceparent()).SerializeToString()
    session = settings.session.fields(sidecar.is_local)
    message = b"".join((BEGIN, steps, COMMIT, fields, ISOLATIONS[level], session))
    first: Reply | AftError
    try:
        first = yield (
            message,
            outcomes.outcome_wait_s(settings, max(until, now_s + settings.commit_deadline_s)),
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
        reply = yield from outcomes.decide(settings, request, id, commit_until, answer)
        sidecar.keep_id(reply.next_id)
        if reply.replayed:
            dead_letters.note_replay(request.once.id)
        if not reply.HasField("error"):
            return reply
        error = error_of(reply, reply.id or id)
        if reply.state == v1.STATE_COMMITTED and isinstance(error, RetryableError):
            # Only the result is missing, so the error must not say that nothing took effect.
            done = outcomes.already_committed(settings, reply, id)
            return (yield from outcomes.find_replay(settings, request.once, until, done)) or reply
        raise error

    failures = 0
    while True:
        try:
            reply = yield from retries.outlasting(settings, send, until)
        except AftError as error:
            failures += 1
            wait_s = pause_s(settings, settings.policy, failures, until, settings.clock() - began, error)
            if wait_s is None or not isinstance(error, retried):
                count_tries(error, failures)
                raise
            advised_s = advised_pause_s(settings, settings.policy, error, until)
            retry = Retry(id, failures, error, wait_s if advised_s is None else advised_s)
            request.tries = failures
            if request.once.is_generated and error.reason == "settled_aborted":
                id = request.once.id = sidecar.take_id()  # noqa: A001
        else:
            outcomes.note_commit(settings, reply)
            return _Committed(reply, failures + 1)
        yield from retries.retry_after(settings, retry)
        began = settings.clock()
