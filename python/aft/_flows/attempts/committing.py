"""Commits an attempt, and finds the outcome of a commit that is no plain success."""

from __future__ import annotations

from typing import TYPE_CHECKING

from aft._flows.attempts import chain_step
from aft._flows.attempts.phases import COMMITTED, ENDING, RUNNING, Phase
from aft._flows.base import outcomes
from aft._process import NOTED_PID
from aft._protocol.encoding import (
    COMMIT,
    ONCE,
    WANTS_ID,
    Encoded,
    Sendable,
    field,
    joined,
    parsed,
    serialized,
)
from aft._protocol.flow import Answer, Flow, Reply, Request
from aft._wire import v1_pb2 as v1
from aft.errors import AftError, AlreadyCommitted, OutcomeUnknown, RetryableError
from aft.ids import nonce_of
from aft.tokens import (
    Token,
    Tokens,
    as_tuple,
    attempt_of_commit,
    session_of_commit,
    tokens_of_one_transaction,
)

if TYPE_CHECKING:
    from aft._flows.attempts.attempt import Attempt


class Commit:
    """A commit that may have been sent."""

    __slots__ = ("error", "request", "token")

    def __init__(self, request: Sendable) -> None:
        self.request = request
        #: Why the commit has failed, or why its outcome is not known.
        self.error: AftError | None = None
        #: Names the commit in a session. Empty until the commit has succeeded.
        self.token = b""


def commit_early(attempt: Attempt, also: Tokens) -> Flow[Token]:
    """Commit before the function has returned, with the branches that the tokens ``also`` name."""
    yield from commit(attempt, as_tuple(also), None, _early_result(attempt))
    return attempt.token


def _early_result(attempt: Attempt) -> v1.StoredResult | None:
    """Say that the commit lacks the value. A replay would take no result for the value ``None``."""
    if attempt.options.stores_result and attempt.options.serializer is not None:
        return v1.StoredResult(format=v1.RESULT_FORMAT_PENDING, is_optional=True)
    # Nobody stores what the functions around a step return to `run_dag`.
    if attempt.options.hands_on:
        return v1.StoredResult(format=v1.RESULT_FORMAT_NOT_STORED, is_optional=True)
    return None


def commit(
    attempt: Attempt,
    branches: tuple[Token, ...] = (),
    until: float | None = None,
    result: v1.StoredResult | None = None,
) -> Flow[Reply]:
    """Commit, and repeat the commit until its outcome is known or the time is over."""
    attempt.check_running()
    if attempt.writes.doubtful or attempt.nested is not None:
        attempt.check_writes()
    if not attempt.name and attempt.commit is None and (attempt.id or branches):
        # Somebody may have aborted the id that the function has learned.
        yield from attempt.begin()
    if branches:
        tokens_of_one_transaction((Token(attempt.first or attempt.name, attempt.node), *branches))
        chain_step.note_levels(attempt, branches)
        attempt.sessions += tuple(Token(commits=branch.commits) for branch in branches)
    if not attempt.sending.acquire(False):
        yield from attempt.wait_for_sender()
    request = _last_request(attempt, branches, result)
    if until is None:
        until = attempt.settings.clock() + attempt.settings.commit_deadline_s
    try:
        reply: Reply = yield request, outcomes.outcome_wait_s(attempt.settings, until)
    except AftError as error:
        return (yield from decide(attempt, request, error, until))
    return reply if note_commit(attempt, reply) else (yield from decide(attempt, request, reply, until))


def plain_commit(attempt: Attempt, result: v1.StoredResult | None = None) -> Encoded | None:
    """Give the commit, if it needs no flow. `note_commit` must get the answer."""
    if (
        attempt.phase is not RUNNING
        or attempt.pid != NOTED_PID[0]
        or attempt.writes.doubtful
        or (attempt.nested is not None and attempt.nested.doubtful)
        or (attempt.id and not attempt.name)
        or not attempt.sending.acquire(False)
    ):
        return None
    return serialized(_last_request(attempt, (), result))


def _last_request(
    attempt: Attempt, branches: tuple[Token, ...], result: v1.StoredResult | None
) -> Sendable:
    """Take no more writes, and give the commit. The caller has acquired `sending`."""
    try:
        attempt.phase = ENDING
        if attempt.commit is None:
            attempt.commit = Commit(_commit_request(attempt, branches, result))
        return attempt.commit.request
    finally:
        attempt.sending.release()


def note_commit(attempt: Attempt, answer: Answer) -> bool:
    """Take the answer to a commit, if it is a plain success."""
    if isinstance(answer, BaseException) or answer.HasField("error") or answer.replayed:
        return False
    _note_committed(attempt, answer, answer.token, attempt.sidecar.is_local)
    return True


def _note_committed(attempt: Attempt, reply: Reply, token: bytes, is_local: bool) -> None:
    if not attempt.name:
        attempt.sidecar.keep_id(reply.next_id)
        attempt.note_reply(reply)
    if reply.warnings:
        attempt.log_warnings(reply)
    if attempt.commit is not None:
        attempt.commit.token = token
    attempt.phase = COMMITTED
    attempt.settings.session.add(token, is_local)
    if attempt.callbacks is not None:
        attempt.callbacks.are_due = True


def decide(
    attempt: Attempt, sent: Sendable, first: Reply | AftError | None, until: float
) -> Flow[Reply]:
    """Find the outcome of a commit whose ``first`` answer is no plain success."""
    made = attempt.commit or Commit(sent)
    request = made.request = parsed(sent)
    try:
        while True:
            try:
                reply = yield from outcomes.decide(attempt.settings, request, attempt.id, until, first)
                if reply.HasField("error") or reply.replayed:
                    _check_is_winner(attempt, reply)
                break
            except RetryableError as error:
                wait_s = attempt.pause_for_restart(error)
            yield wait_s
            first, until = (
                None,
                max(until, attempt.settings.clock() + attempt.settings.commit_deadline_s),
            )
    except AftError as error:
        attempt.phase = Phase.UNKNOWN if isinstance(error, OutcomeUnknown) else Phase.ABORTED
        made.error = error
        raise
    wrote_nothing = reply.replayed and session_of_commit(reply.token) is None
    _note_committed(attempt, reply, b"" if wrote_nothing else reply.token, is_local=False)
    return reply


def _commit_request(
    attempt: Attempt, branches: tuple[Token, ...], result: v1.StoredResult | None
) -> Sendable:
    end = COMMIT
    if branches or result is not None:
        commit = v1.Commit(tokens=[str(branch) for branch in branches], result=result)
        end = Request(commit=commit).SerializeToString()
    if not attempt.name:
        # The client must know the id to ask for a lost reply.
        attempt.tell_id()
        end += WANTS_ID
    elif attempt.options.stores_result and attempt.once is not None:
        is_unchanged = attempt.once_field and attempt.once.id == attempt.id
        end += (
            attempt.once_field
            if is_unchanged
            else field(ONCE, attempt.once_in_use().SerializeToString())
        )
    writes = attempt.writes.step(len(attempt.writes.waiting)) if attempt.writes.waiting else ()
    return joined([attempt.address(), *writes, end])


def _check_is_winner(attempt: Attempt, reply: Reply) -> None:
    """Raise for a commit that has failed or is a replay, unless this attempt has taken effect."""
    if reply.state != v1.STATE_COMMITTED or reply.error.code == "ID_REUSED":
        raise attempt.error_of(reply, attempt.id)
    # Only this client knows the id of a transaction in one request. Of attempt ids, the nonces
    # count: a sidecar with tokens stores each owner's ids under other names.
    if attempt.name and nonce_of(attempt_of_commit(reply.token)) != nonce_of(attempt.name):
        attempt.failure_in(reply)
        why = "another attempt at the transaction has taken effect, and this one has not"
        if attempt.first:
            why = "the transaction has committed already, so this run of the function has no effect"
        done = AlreadyCommitted(why, attempt.id, session_of_commit(reply.token))
        raise outcomes.with_result(done, reply)
