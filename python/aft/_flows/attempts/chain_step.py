"""An attempt as one function of a chain: it goes on from tokens, and hands its transaction on."""

from __future__ import annotations

import os
from collections.abc import Iterable
from dataclasses import replace
from typing import TYPE_CHECKING

from aft import _telemetry
from aft._flows.attempts import hand_over
from aft._flows.attempts.autonomous_commits import StepCommits
from aft._flows.attempts.phases import ENDING, Phase
from aft._flows.base.dag_tries import DagTry
from aft._flows.base.steps import Step
from aft._protocol.encoding import HAND_ON
from aft._protocol.flow import Flow, Reply
from aft.errors import SidecarUnavailable
from aft.ids import id_of_attempt
from aft.policy import Level
from aft.tokens import Token, is_sealed, token_of_sidecar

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
    branch = 0
    """Tells parallel functions apart, if they share one attempt on the nodes of an older release."""
    sealed: Token | None = None
    """The token in which the attempt has ended. ``None`` if the attempt waits on its node."""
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


def strongest(isolation: Level, tokens: Iterable[Token]) -> Level:
    """Give the strongest isolation that the caller or one of the functions before has asked for."""
    for token in tokens:
        if token.isolation != "read-atomic":
            isolation = max(isolation, Level.parse(token.isolation))
    return isolation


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
    attempt.isolation = strongest(attempt.isolation, tokens)
    attempt.sessions = tuple(Token(commits=token.commits) for token in tokens if token.commits)
    reply = yield from (
        _resume(attempt, tokens, step) if is_sealed(first) else _take_over(attempt, tokens)
    )
    attempt.node = reply.node
    # An earlier function may have used another way in, whose token does not tell the level.
    if reply.isolation > attempt.isolation:
        attempt.isolation = Level(min(reply.isolation, max(Level)))
    attempt.note_request()


def _resume(attempt: Attempt, tokens: tuple[Token, ...], step: Step) -> Flow[Reply]:
    request = hand_over.resume_request(attempt.settings, attempt.sidecar, tokens, step)
    if attempt.isolation:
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
    """End a step: seal the transaction into a token, or leave it on an older node."""
    attempt.check_running()
    attempt.check_writes()
    # A write of another task would stay in the buffer.
    attempt.phase = ENDING
    try:
        is_on_nodes = of(attempt).branch
        yield from (_leave_on_node(attempt) if is_on_nodes else _seal(attempt))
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
    of(attempt).sealed = token_of_sidecar(reply.next_token) if reply.next_token else None


def token_to_hand_on(attempt: Attempt) -> Token:
    """Give the token of a step that has ended."""
    commits, trace = _commits_to_hand_on(attempt), attempt.traceparent
    sealed = of(attempt).sealed
    if sealed is None:
        untold_id = attempt.id if id_of_attempt(attempt.name) is None else ""
        return Token(attempt.name, attempt.node, commits, untold_id, attempt.isolation.isolation, trace)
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


# A sidecar without tokens keeps the attempt on its node, and all functions share that attempt.


def _take_over(attempt: Attempt, tokens: tuple[Token, ...]) -> Flow[Reply]:
    attempt.note_name(attempt.first)
    # The system's random bytes differ in forked processes, too.
    of(attempt).branch = int.from_bytes(os.urandom(8), "big") | 1 << 63
    # All functions share the attempt, so nothing could take the writes of a failed one back.
    attempt.keeps_open = False
    return hand_over.take_from_nodes(attempt.settings, attempt.address(), tokens, attempt.id)


def _leave_on_node(attempt: Attempt) -> Flow[Reply]:
    # Without writes there is no request, unless the sidecar has to pass on more than the token.
    remembers = attempt.once is not None and (attempt.once.remember_ms or attempt.once.fingerprint)
    return attempt.send([b""] if remembers else [], with_buffer=True, end=HAND_ON)
