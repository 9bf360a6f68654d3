"""Decides or finds the outcome of a transaction id: commits, aborts, and the search for a replay."""

from __future__ import annotations

import contextlib
import os

from aft import _telemetry
from aft._flows.base.retries import ask, pause_s, poll_pause_s
from aft._flows.base.settings import Settings
from aft._protocol.flow import Flow, Reply, Request
from aft._protocol.replies import error_of
from aft._wire import v1_pb2 as v1
from aft.errors import (
    AccessDenied,
    AftError,
    AlreadyCommitted,
    InvalidRequest,
    OutcomeUnknown,
    RetryableError,
    SidecarUnavailable,
    TransactionAborted,
    Unsupported,
    UsedAfterCommit,
)
from aft.ids import AttemptId, created_ms, has_check_bits, id_if_attempt, nonce_of
from aft.policy import RetryPolicy
from aft.results import Outcome
from aft.tokens import Token, attempt_of_commit, session_of_commit

QUIET_ABORT_S = 1.0
"""How long to wait for the answer to an abort whose outcome changes nothing, in seconds."""


_FINAL = ("INVALID", "TOO_LARGE", "UNSUPPORTED", "ID_REUSED", "PRECONDITION_FAILED")
"""A commit that fails with one of these codes fails so each time that it is sent."""


def meant_id(settings: Settings, given: str) -> Flow[str]:
    """Give the transaction id for a caller's id, which is the id itself unless it names an attempt.

    Any text can be an id, so the form is no proof. Proofs are the check bits of the nonce, or a commit
    of this very attempt.
    """
    if isinstance(given, AttemptId) and given.transaction_id:
        return given.transaction_id
    found = id_if_attempt(given) if "." in given else None
    if found is None or has_check_bits(given):
        return found or str(given)
    reply = yield from look_up(settings, found, str(given))
    return found if nonce_of(attempt_of_commit(reply.token)) == nonce_of(given) else str(given)


def look_up(settings: Settings, id: str, told_id: str = "") -> Flow[Reply]:  # noqa: A002
    """Ask whether an id has taken effect, and leave it open. An error names ``told_id``, or the id."""
    reply: Reply = yield _look_up(id), settings.outcome_s
    # An attempt that still runs is no obstacle, but a store that does not answer is.
    if reply.error.code not in ("", "INVALID", "OUTCOME_UNKNOWN") or reply.error.reason == "undecided":
        raise error_of(reply, told_id or id)
    return reply


def _look_up(id: str, scope: str = "") -> Request:  # noqa: A002
    return Request(once=v1.Once(id=id, scope=scope), outcome=v1.Outcome(keep_open=True))


def already_committed(settings: Settings, reply: Reply, id: str | None) -> AlreadyCommitted:  # noqa: A002
    """Make the error for a reply which says that an id has taken effect."""
    why = "the transaction has taken effect before"
    return with_result(AlreadyCommitted(why, reply.id or id, note_commit(settings, reply)), reply)


def with_result(done: AlreadyCommitted, reply: Reply) -> AlreadyCommitted:
    """Give an error the result in its reply. Only a replay without a failure has one."""
    if reply.replayed and not reply.HasField("error"):
        done._stored = reply.result.SerializeToString()
    return done


def note_commit(settings: Settings, reply: Reply) -> Token | None:
    """Add the commit of a reply to the client's session. Returns its token, unless it wrote nothing."""
    token = session_of_commit(reply.token)
    if token is not None:
        settings.session.add(reply.token)
    return token


def find_replay(
    settings: Settings,
    once: v1.Once,
    until: float,
    committed: AlreadyCommitted | None = None,
    needs_result: bool = True,
    by: Request | None = None,
) -> Flow[Reply | None]:
    """Find the commit and the result of an id whose work has ended. This fences its running attempts.

    ``committed`` is the error which has told the caller that the id has taken effect. Without
    ``needs_result``, the reply may lack the result. ``by`` is a request that resumes the id.
    """
    failures = 0
    request = by or Request(begin=v1.Begin(), once=once)
    while True:
        try:
            reply: Reply = yield request, settings.deadline_s
            if reply.state == v1.STATE_COMMITTED:
                committed = already_committed(settings, reply, once.id)
            if reply.HasField("error") and (
                needs_result or not reply.replayed or reply.error.code in _FINAL
            ):
                raise error_of(reply, reply.id or once.id)
        except (RetryableError, SidecarUnavailable, OutcomeUnknown) as error:
            failures += 1
            wait_s = pause_s(settings, RetryPolicy(), failures, until, error=error)
            if wait_s is None and committed is not None:
                why = f"the transaction has taken effect, and its value cannot be read: {error.message}"
                raise AlreadyCommitted(why, committed.id, committed.token) from error
            if wait_s is None:
                raise OutcomeUnknown(f"the functions are done, but: {error.message}", once.id) from error
        else:
            if reply.state == v1.STATE_COMMITTED:
                return reply
            yield from abort_quietly(reply.attempt, reply.id, None, keeps_open=by is not None)
            return None
        yield wait_s


def look_for_replay(settings: Settings, once: v1.Once) -> Flow[Reply | None]:
    """Find the commit of an id or of its successor, if that is quick."""
    with contextlib.suppress(RetryableError, SidecarUnavailable, OutcomeUnknown):
        reply: Reply = yield _look_up(once.id, once.scope), QUIET_ABORT_S
        if reply.state == v1.STATE_COMMITTED:
            # Only a beginning gives the result. Earlier, it would fence a duplicate.
            return (yield from find_replay(settings, once, settings.clock()))
    return None


def decide(
    settings: Settings,
    request: Request,
    id: str | None,  # noqa: A002
    until: float | None,
    first: Reply | AftError | None = None,
) -> Flow[Reply]:
    """Repeat a commit, an abort or a question until the reply has an outcome or a final failure.

    A repeated commit is safe: a transaction id has one outcome. ``first`` is the answer to the request,
    if the caller has sent it once.
    """
    if until is None:
        until = settings.clock() + settings.commit_deadline_s
    failures, is_sent, why, reason = 0, False, "the outcome is not known yet", ""
    while True:
        answer, first = first, None
        try:
            if isinstance(answer, AftError):
                raise answer
            reply: Reply = (yield request, outcome_wait_s(settings, until)) if answer is None else answer
        except SidecarUnavailable as error:
            is_sent = is_sent or not isinstance(error, RetryableError)
            if not is_sent:
                error.id = id
                raise
            why, is_away = error.message, error.is_restart
        else:
            if not reply.HasField("error"):
                return reply
            if not is_sent and request.once.is_generated and _is_too_old(request, reply):
                # The clocks of client and sidecar differ. An id without an age needs neither.
                id = request.once.id = os.urandom(16).hex()  # noqa: A001
                continue
            if _is_decided(request, reply, is_sent):
                return reply
            is_sent, reason = True, reply.error.detail or reason
            is_away = reply.error.code == "SIDECAR_UNAVAILABLE"
        failures += 1
        draw = settings.draw()
        wait_s = poll_pause_s(draw) if is_away else settings.policy.pause_s(failures, draw)
        if settings.clock() + wait_s >= until:
            raise OutcomeUnknown(reason or why, id, request.attempt or None, is_repeatable(request))
        _telemetry.report_repeated_commit(request.attempt or request.once.id, reason or why)
        if request.attempt and request.HasField("commit"):
            request.commit.is_repeated = True
        yield wait_s


def outcome_wait_s(settings: Settings, until: float) -> float:
    """Give the wait for one answer to a commit. An answer can be lost, so time for more is left."""
    return max(min(settings.outcome_s, until - settings.clock()), 0.001)


def _is_too_old(request: Request, reply: Reply) -> bool:
    return reply.error.reason == "too_old" and created_ms(request.once.id) is not None


def _is_decided(request: Request, reply: Reply, is_sent: bool) -> bool:
    """Whether a failure ends the repetition. ``is_sent``: an earlier copy may still take effect."""
    code = reply.error.code
    if reply.state == v1.STATE_COMMITTED or code in _FINAL or code == "ALREADY_COMMITTED":
        return True
    if reply.state == v1.STATE_UNKNOWN or code in ("OUTCOME_UNKNOWN", "DEADLINE_EXCEEDED"):
        return False
    if request.HasField("outcome") and not is_sent:
        return code in ("UNAUTHENTICATED", "FORBIDDEN")
    if reply.error.reason == "settled_aborted":
        return True
    # Each copy of a request that begins is an attempt of its own.
    return not is_sent or (
        bool(request.attempt) and (reply.state == v1.STATE_ABORTED or code == "ABORTED")
    )


def is_repeatable(request: Request) -> bool:
    """Whether a commit that names only the attempt does the same as a request."""
    commit = request.commit
    has_branches = commit.nodes or commit.tokens
    has_more = request.steps or request.isolation or has_branches or commit.HasField("result")
    return request.HasField("commit") and not (
        has_more or request.once.operation or request.once.fingerprint
    )


def resolve_attempt(settings: Settings, unknown: OutcomeUnknown, until: float | None) -> Flow[Outcome]:
    """Find the outcome of an attempt whose commit was sent, by repeating the commit.

    A commit that had writes, a result, branches or an isolation is not repeated: without them, it could
    commit a part of the transaction, or lose an update. An abort takes its place, which is answered
    COMMITTED if the commit has taken effect.
    """
    request = Request(attempt=unknown.attempt)
    (request.commit if unknown.is_repeatable else request.abort).SetInParent()
    outcome = _outcome_in(
        settings, (yield from decide(settings, request, unknown.id, until)), unknown.id
    )
    if outcome is Outcome.ABORTED and unknown.id is not None:
        # Somebody may have run the transaction again.
        reply = yield from decide(settings, _look_up(unknown.id), unknown.id, until)
        return _outcome_in(settings, reply, unknown.id)
    return outcome


def resolve_id(settings: Settings, once: v1.Once, until: float | None) -> Flow[Outcome]:
    """Find the outcome of a transaction id. This does not commit an attempt that still runs."""
    reply = yield from decide(settings, Request(once=once, outcome=v1.Outcome()), once.id, until)
    return _outcome_in(settings, reply, once.id)


def _outcome_in(settings: Settings, reply: Reply, id: str | None) -> Outcome:  # noqa: A002
    if reply.state == v1.STATE_COMMITTED:
        note_commit(settings, reply)
        return Outcome.COMMITTED
    code = reply.error.code
    if code in _FINAL or (code not in ("", "ABORTED") and reply.state != v1.STATE_ABORTED):
        raise error_of(reply, id)
    return Outcome.ABORTED


def continue_attempt(settings: Settings, request: Request, id: str | None) -> Flow[Reply]:  # noqa: A002
    """Continue on this node an attempt that ran on another one."""
    try:
        return (yield from ask(request, settings.deadline_s, id))
    except SidecarUnavailable as error:
        error.id = id
        raise
    except InvalidRequest as error:
        if isinstance(error, (Unsupported, AccessDenied)) or getattr(error, "token", None) is not None:
            raise
        refused = error
    # The refusal may come from the node upstream. An abort finds out whether the id has committed.
    try:
        yield from abort(settings, request.attempt, id)
    except AlreadyCommitted as done:
        raise UsedAfterCommit(done.message, done.id, done.token) from None
    raise refused


def abort(
    settings: Settings,
    attempt: str,
    id: str | None,  # noqa: A002
    function: v1.Function | None = None,
) -> Flow[None]:
    """Abort an attempt. Raises ``AlreadyCommitted`` if its transaction id has committed.

    With ``function``, the attempt is a step, and no other try of the id can commit afterwards.
    """
    reply: Reply = yield Request(attempt=attempt, abort=v1.Mark(), function=function), settings.outcome_s
    if reply.state == v1.STATE_COMMITTED:
        raise already_committed(settings, reply, id)
    # ABORTED means that the sidecar does not know the attempt: its writes take no effect.
    if reply.HasField("error") and reply.state != v1.STATE_ABORTED and reply.error.code != "ABORTED":
        raise error_of(reply, id, attempt)


def abort_quietly(
    attempt: str,
    id: str | None,  # noqa: A002
    why: BaseException | None,
    keeps_open: bool = False,
    function: v1.Function | None = None,
) -> Flow[None]:
    """Free what the sidecar holds for a failed attempt. Never raises an error of its own.

    ``why`` is the error of the attempt. No abort is sent if the sidecar has ended the attempt itself or
    does not answer, or if the outcome is not known.
    """
    needs_none = (TransactionAborted, SidecarUnavailable, OutcomeUnknown, AlreadyCommitted)
    # An error of another transaction tells nothing about this attempt.
    if attempt and not (isinstance(why, needs_none) and why.id is not None and why.id == id):
        with contextlib.suppress(AftError):
            request = Request(attempt=attempt, abort=v1.Mark(), keep_open=keeps_open, function=function)
            request.is_cleanup = True
            yield request, QUIET_ABORT_S
