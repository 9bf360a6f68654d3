"""The requests with which a function takes a transaction over from tokens, and hands it on."""

from __future__ import annotations

import functools
from collections.abc import Sequence

from aft._flows.base import outcomes
from aft._flows.base.settings import Settings
from aft._flows.base.steps import Step
from aft._protocol.encoding import HAND_ON
from aft._protocol.flow import Reply, Request
from aft._protocol.replies import error_of
from aft._protocol.sidecar import Sidecar
from aft._wire import v1_pb2 as v1
from aft.errors import (
    InvalidRequest,
    UsedAfterCommit,
    WrongType,
    quoted,
)
from aft.tokens import Token, commits_of

TOKEN_CHARS = 2000
"""The default length of a token. A hundred such tokens fit into one state of AWS Step Functions."""

PLAN_TOKEN_CHARS = 8000
"""The longest token in a plan. Each branch gets a copy, so larger writes wait in the store, once."""

TOKEN_CHARS_RANGE = range(2000, (4 << 20) + 1)
"""The sidecar needs half of the shortest token. The rest is for the session and the trace."""

_TRACE_CHARS = 104
"""What a traceparent adds to a token, with the empty fields before it."""


def checked_token_chars(chars: int) -> int:
    """Return the option ``token_chars_max``, or raise."""
    if isinstance(chars, bool) or not isinstance(chars, int):
        raise WrongType(f"token_chars_max must be an int, not {quoted(chars)}")
    if chars not in TOKEN_CHARS_RANGE:
        least, most = TOKEN_CHARS_RANGE[0], TOKEN_CHARS_RANGE[-1]
        raise InvalidRequest(f"token_chars_max is {chars}, and must be from {least} to {most}")
    return chars


def session_in_token(session: Sequence[Token], chars_max: int) -> tuple[bytes, ...]:
    """Give the latest commits of a session, as many as fill a third of a token.

    They only go into the session token of the last function. The sealed part binds the reads to all.
    """
    commits = Token(commits=commits_of(session)).commits
    while _chars_of(commits) > chars_max // 3:
        commits = commits[1:]
    return commits


def _chars_of(commits: Sequence[bytes]) -> int:
    return sum((len(commit) + 2) * 4 // 3 + 1 for commit in commits)


def sealing(chars_max: int, commits: Sequence[bytes], traceparent: str) -> bytes:
    """Give the end of a request that seals, with room for what the client adds to the token."""
    session_chars = _chars_of(commits) if commits else 0
    return _sealing(chars_max - session_chars - (_TRACE_CHARS if traceparent else 0))


@functools.lru_cache(16)
def _sealing(chars_max: int) -> bytes:
    return HAND_ON + Request(seal=v1.Seal(chars_max=chars_max)).SerializeToString()


def resume_request(settings: Settings, sidecar: Sidecar, tokens: Sequence[Token], step: Step) -> Request:
    """Make the request that begins the attempt of a later function."""
    # The attempt names the transaction in the errors of a request that gets no reply.
    request = Request(attempt=tokens[0].attempt)
    resume = request.resume
    resume.tokens.extend([str(token) for token in tokens])
    resume.is_alone = step.is_alone
    session = settings.session
    # A function that is alone reads the newest versions of its node.
    sees_own_commits = step.is_alone and sidecar.is_local and session.seen is session.news
    if not sees_own_commits:
        resume.session.extend(session.commits())
    if not step.is_alone:
        session.tell_times(resume.session_times)
    if step.name:
        request.function.CopyFrom(step.message())
    return request


def check_resumed(settings: Settings, reply: Reply, id: str, step: Step) -> None:  # noqa: A002
    """Raise unless the reply to `resume_request` has a running attempt."""
    if reply.state == v1.STATE_COMMITTED:
        if step.is_named and reply.error.code == "ID_REUSED":
            raise error_of(reply, id)
        why = "the transaction has committed already; its id has taken effect, so do not run it again"
        used = UsedAfterCommit(why, id, outcomes.note_commit(settings, reply))
        used.reason = "already_committed"
        raise outcomes.with_result(used, reply)
    if reply.HasField("error"):
        raise error_of(reply, id, is_named=step.is_named)
