"""Asks whether an error stands that has reached `run_dag` from the functions of a DAG."""

from __future__ import annotations

from aft import _telemetry
from aft._flows.attempts import chain_step, endings
from aft._flows.attempts.attempt import Attempt
from aft._flows.base import outcomes
from aft._flows.base.confirmation import as_objection, unshielded
from aft._flows.base.dag_tries import DagTry
from aft._flows.base.options import Options
from aft._flows.base.retries import is_fault_of_program
from aft._flows.base.settings import Settings
from aft._flows.base.steps import UNNAMED
from aft._flows.running.blocks import join
from aft._protocol.flow import Flow
from aft._protocol.sidecar import Sidecar, is_guarded
from aft._wire import v1_pb2 as v1
from aft.errors import (
    AftError,
    AlreadyCommitted,
    InvalidRequest,
    OutOfRange,
    TransactionAborted,
    Unsupported,
)
from aft.ids import is_of_same_try
from aft.policy import Level
from aft.tokens import Token, attempt_of_commit, session_of_commit

_ENDED_BY_A_STEP = ("client", "ended_elsewhere", "settled_aborted")
"""With these reasons, a step in another process has aborted, after it has confirmed its own error."""


def check_failure(
    settings: Settings,
    sidecar: Sidecar,
    dag: DagTry,
    level: Level | None,
    has_id: bool,
    error: BaseException,
) -> Flow[None]:
    """Raise in place of an error that does not stand. ``has_id``: the caller has chosen the id."""
    tokens = () if dag.is_over else tuple(dag.tokens.copy().values())
    is_raised = any(token.isolation != "read-atomic" for token in tokens)
    has_reads = bool(tokens) and (is_raised or is_guarded(level, sidecar))
    if not (has_reads or has_id):
        return
    try:
        objection = (yield from _confirm(settings, sidecar, dag, level, has_id)) if tokens else None
        if has_id and (objection is not None or not tokens):
            yield from _check_has_no_duplicate(settings, dag)
        if objection is not None and _counts(objection, has_reads):
            raise objection
    except Unsupported:
        return
    except AftError as answer:
        # A refusal would be the same in each try.
        if isinstance(answer, AlreadyCommitted) or not isinstance(answer, InvalidRequest):
            raise as_objection(answer, dag.id) from unshielded(error)


def abort_all_tries(
    settings: Settings, sidecar: Sidecar, dag: DagTry, options: Options, error: BaseException
) -> Flow[None]:
    """Make an error final: a function that is stuck in a platform's queue must not commit later."""
    if dag.is_over:
        return
    # The abort of a first step ends each try of its id, also one whose tokens are not known here.
    attempt = Attempt(settings, sidecar, None)
    chain_step.of(attempt).function = UNNAMED
    attempt.once = Options(dag.id, remember=options.remember).once()
    try:
        yield from attempt.begin()
        yield from endings.abort(attempt)
    except AlreadyCommitted:
        # Without a known attempt, the commit under a generated id is probably this try's own.
        if options.id is not None or dag.attempt:
            yield from _check_has_no_duplicate(settings, dag)
    except InvalidRequest:
        # A refusal would be the same in each try.
        return
    except AftError as answer:
        if options.id is not None:
            raise as_objection(answer, dag.id) from unshielded(error)
        _telemetry.logger().warning("a failed DAG could not be aborted: %s", answer)


def _confirm(
    settings: Settings, sidecar: Sidecar, dag: DagTry, level: Level | None, has_id: bool
) -> Flow[AftError | None]:
    """Confirm the reads of the known branches. Gives the sidecar's objection."""
    tokens, id = tuple(dag.tokens.copy().values()), dag.id if has_id else ""  # noqa: A001
    objection = yield from _confirm_joined(settings, sidecar, tokens, level, id)
    if objection is None or not is_fault_of_program(objection):
        return objection
    # Two runs of one function look like parallel branches.
    for token in tokens:
        if objection := (yield from _confirm_joined(settings, sidecar, (token,), level, id)):
            break
    return objection


def _confirm_joined(
    settings: Settings,
    sidecar: Sidecar,
    tokens: tuple[Token, ...],
    level: Level | None,
    id: str,  # noqa: A002
) -> Flow[AftError | None]:
    try:
        attempt = yield from join(settings, sidecar, level, tokens, keeps_open=True)
    except AftError as refused:
        return refused
    if id:
        attempt.once = v1.Once(id=id)
    yield from endings.confirm(attempt)
    return attempt.objection


def _counts(objection: AftError, has_reads: bool) -> bool:
    """Whether an objection holds, although no duplicate has taken effect."""
    if isinstance(objection, TransactionAborted):
        return has_reads and objection.reason not in _ENDED_BY_A_STEP
    # The commit, or its final refusal, is that of the DAG's own last function.
    return not isinstance(objection, (AlreadyCommitted, OutOfRange))


def _check_has_no_duplicate(settings: Settings, dag: DagTry) -> Flow[None]:
    """Raise ``AlreadyCommitted`` if the id has taken effect, unless in the attempt of this try."""
    reply = yield from outcomes.look_up(settings, dag.id)
    # A commit without writes names no attempt, and no error can rest on it.
    if reply.state != v1.STATE_COMMITTED or session_of_commit(reply.token) is None:
        return
    if not (dag.attempt and is_of_same_try(attempt_of_commit(reply.token), dag.attempt)):
        raise outcomes.already_committed(settings, reply, dag.id)
