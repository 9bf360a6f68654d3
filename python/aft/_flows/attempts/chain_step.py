"""An attempt as one function of a chain: it goes on from tokens, and hands its transaction on."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import TYPE_CHECKING

from aft import _telemetry
from aft._flows.attempts import hand_over
from aft._flows.attempts.autonomous_commits import StepCommits
from aft._flows.attempts.phases import ENDING, Phase
from aft._flows.base.dag_tries import DagTry
from aft._flows.base.steps import Step
from aft._protocol.flow import Flow, Reply
from aft._protocol.sidecar import too_old
from aft.errors import SidecarUnavailable
from aft.ids import id_of_attempt
from aft.policy import Level
from aft.tokens import Token, token_of_sidecar

if TYPE_CHECKING:
    from aft._flows.attempts.attempt import Attempt


class ChainStep:
    """What an attempt knows of its chain. A plain transaction has none, unless `run_dag` watches it."""

    first = ""
    """In a later function: the attempt id of the first function."""
    earlier: tuple[Token, ...] = ()
    """The tokens from which the attempt goes on."""
    function: Step | None = None
    """The function that the attempt runs."""
    commits: StepCommits | None = None
    """What the client has committed by itself during that function."""
    sealed: Token | None = None
    """The token in which the attempt has ended."""
    dag: DagTry | None = None
    """The try of a `run_dag` in this process, if the block is one of its functions."""

    @property
    def needs_flow_to_read(self) -> bool:
        """Whether a read must name the commits that the client has made by itself."""
        return self.commits is not None and self.commits.concern_reads


def of(attempt: Attempt) -> ChainStep:
    """Give the step of an attempt. Its first call comes before other threads know the attempt."""
    if attempt.chain is None:
        attempt.chain = ChainStep()
    return attempt.chain


def note_levels(attempt: Attempt, tokens: Iterable[Token]) -> None:
    """Note the levels that the functions before have named or raised."""
    for token in tokens:
        if token.isolation != "read-atomic":
            attempt.note_level(Level.parse(token.isolation))


def run_step(attempt: Attempt, step: Step | None) -> None:
    """Say which function of a chain the attempt runs, before its first request."""
    if step is not None:
        chain = of(attempt)
        chain.function = step
        chain.commits = StepCommits(attempt.settings.session, step, is_first=not chain.earlier)


def join(attempt: Attempt, tokens: tuple[Token, ...], step: Step) -> Flow[None]:
    """Go on after earlier functions."""
    first = tokens[0]
    chain = of(attempt)
    chain.earlier = tokens
    chain.first = first.attempt
    run_step(attempt, step)
    attempt.id = first.id or id_of_attempt(first.attempt) or ""
    attempt.traceparent = _telemetry.traceparent_after(first.traceparent)
    note_levels(attempt, tokens)
    attempt.sessions = tuple(Token(commits=token.commits) for token in tokens if token.commits)
    reply = yield from _resume(attempt, tokens, step)
    attempt.node = reply.node
    # An earlier function may have used another way in, whose token does not tell the level.
    attempt.note_level(Level(min(reply.isolation, max(Level))))
    attempt.note_request()


def _resume(attempt: Attempt, tokens: tuple[Token, ...], step: Step) -> Flow[Reply]:
    request = hand_over.resume_request(attempt.settings, attempt.sidecar, tokens, step)
    if attempt.isolation is not None:
        request.isolation = attempt.isolation.number
    if attempt.traceparent:
        request.traceparent = attempt.traceparent
    try:
        reply: Reply = yield request, attempt.settings.deadline_s
    except SidecarUnavailable as error:
        error.id = attempt.id
        raise
    if reply.replayed and not reply.HasField("error"):
        attempt.replay = reply
    hand_over.check_resumed(attempt.settings, reply, attempt.id, step)
    attempt.log_warnings(reply)
    attempt.note_name(reply.attempt.partition("@")[0])
    return reply


def hand_on(attempt: Attempt) -> Flow[None]:
    """End a step: seal the transaction into a token."""
    attempt.check_running()
    attempt.check_writes()
    # A write of another task would stay in the buffer.
    attempt.phase = ENDING
    try:
        yield from _seal(attempt)
    except BaseException:
        attempt.phase = Phase.ABORTED
        raise
    attempt.phase = Phase.HANDED_ON


def _seal(attempt: Attempt) -> Flow[None]:
    end = hand_over.sealing(
        attempt.options.token_chars_max, _commits_to_hand_on(attempt), attempt.traceparent
    )
    # Large writes go to the store, so the answer may take as long as that to a commit.
    wait_s = attempt.settings.outcome_s - attempt.settings.deadline_s
    reply = yield from attempt.send([b""], with_buffer=True, end=end, longer_s=wait_s, seals=True)
    if not reply.next_token:
        # A sidecar of 0.9.0 does this to a plan's first step while its cluster has a much older member.
        raise too_old()
    of(attempt).sealed = token_of_sidecar(reply.next_token)


def token_to_hand_on(attempt: Attempt) -> Token:
    """Give the token of a step that has ended."""
    commits, trace = _commits_to_hand_on(attempt), attempt.traceparent
    sealed = of(attempt).sealed
    assert sealed is not None
    return replace(sealed, commits=commits, traceparent=trace) if commits or trace else sealed


def _commits_to_hand_on(attempt: Attempt) -> tuple[bytes, ...]:
    return (
        hand_over.session_in_token(attempt.sessions, attempt.options.token_chars_max)
        if attempt.sessions
        else ()
    )


def tell_dag(attempt: Attempt) -> None:
    """Tell `run_dag` how the block has ended."""
    chain = of(attempt)
    if chain.dag is None or (attempt.keeps_open and attempt.phase is Phase.ABORTED):
        return
    token = attempt.token if attempt.phase is Phase.HANDED_ON else None
    chain.dag.note_end(chain.first or attempt.name, chain.earlier, token)
