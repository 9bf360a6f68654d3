"""Ends the function or the block of an attempt, and confirms that a failure stands."""

from __future__ import annotations

from aft._flows.attempts import chain_step, committing
from aft._flows.attempts.attempt import Attempt
from aft._flows.attempts.phases import RUNNING, Phase
from aft._flows.base import outcomes
from aft._flows.base.confirmation import as_objection, is_decision, unshielded
from aft._protocol.encoding import Sendable, parsed
from aft._protocol.flow import Answer, Flow, Reply, Request
from aft._wire import v1_pb2 as v1
from aft.errors import AftError, AlreadyCommitted, Conflict, Unsupported
from aft.policy import Level


def leave(attempt: Attempt, error: BaseException | None) -> Flow[None]:
    """End a ``with`` block: commit, hand on, or abort if the block has raised ``error``."""
    if attempt.phase is not RUNNING:
        if attempt.phase is Phase.ENDING:
            yield from attempt.abort_quietly(error)
        return
    if error is not None:
        # `run_dag` runs the functions of a DAG again. Other blocks do not run again.
        is_in_dag = attempt.options.hands_on or attempt.first
        if not (is_in_dag and (yield from check_failure(attempt, error, aborts=True))):
            yield from attempt.abort_quietly(error)
        return
    try:
        if attempt.options.hands_on:
            yield from chain_step.hand_on(attempt)
        else:
            yield from committing.commit(attempt)
    except GeneratorExit:
        raise
    except BaseException as refused:
        yield from attempt.abort_quietly(refused)
        raise


def leave_after(attempt: Attempt, request: Sendable, answer: Answer, until: float) -> Flow[None]:
    """End a ``with`` block after an answer to `plain_commit` that is no plain success."""
    try:
        if isinstance(answer, BaseException) and not isinstance(answer, AftError):
            raise answer
        yield from committing.decide(attempt, request, answer, until)
    except GeneratorExit:
        raise
    except BaseException as refused:
        yield from attempt.abort_quietly(refused)
        raise


def leave_tasks(attempt: Attempt) -> Flow[None]:
    """Do what `let_tasks_begin` does, at the end of a ``with`` block."""
    try:
        yield from let_tasks_begin(attempt)
    except GeneratorExit:
        raise
    except BaseException as error:
        yield from attempt.abort_quietly(error)
        raise


def let_tasks_begin(attempt: Attempt) -> Flow[None]:
    """Give the event loop one turn, in which a call of the attempt keeps it from committing.

    A task that the function has not awaited begins only now. Its calls are a part of the work.
    """
    if attempt.phase is not RUNNING:
        return
    attempt.phase = Phase.RETURNED
    try:
        yield 0.0
    finally:
        if attempt.phase is Phase.RETURNED:
            attempt.phase = RUNNING


def abort(attempt: Attempt) -> Flow[None]:
    """Abort the attempt."""
    attempt.check_running()
    # To give up is a decision of the function, as an exception is. The abort of a chain must be
    # final, so it has a request of its own, whose failure the caller learns.
    is_asked = attempt.options.is_retried and (yield from confirm(attempt, aborts=not attempt.first))
    if is_asked and (attempt.objection is not None or not attempt.first):
        attempt.phase = Phase.ABORTED
        # The abort of a step returns only if it is final, and this one has not ended the chain.
        if attempt.objection and (attempt.first or isinstance(attempt.objection, AlreadyCommitted)):
            raise attempt.objection
        return
    attempt.keeps_open = False
    attempt.phase = Phase.ENDING
    try:
        if attempt.name:
            yield from outcomes.abort(
                attempt.settings, attempt.name, attempt.id, attempt.function_field()
            )
    except AftError as error:
        attempt.phase = Phase.COMMITTED if isinstance(error, AlreadyCommitted) else Phase.ABORTED
        raise
    attempt.phase = Phase.ABORTED


def check_failure(attempt: Attempt, error: BaseException, aborts: bool) -> Flow[bool]:
    """Raise in place of a function's error that does not stand. Returns whether it was confirmed."""
    if not is_decision(error, attempt.id):
        return False
    is_asked = yield from confirm(attempt, aborts)
    if attempt.objection is not None:
        raise attempt.objection from unshielded(error)
    return is_asked


def confirm(attempt: Attempt, aborts: bool = True) -> Flow[bool]:
    """Ask whether a failure stands, and set `objection` if not. Returns whether it was asked."""
    can_ask = attempt.is_running and attempt.name
    # A later function of a DAG does not know who has chosen the id.
    if not (can_ask and attempt.is_of_this_process and (_has_reasons(attempt) or attempt.first)):
        return False
    request = parsed(attempt.address())
    request.confirm = True
    if attempt.first or (attempt.once is not None and not attempt.once.is_generated):
        request.once.CopyFrom(attempt.once_in_use())
    if aborts:
        request.MergeFrom(Request(abort=v1.Mark(), function=attempt.function_field()))
        request.keep_open = attempt.keeps_open
        if attempt.writes.needs_guards and attempt.isolation is None:
            # No write may have raised the level yet. The attempt ends, so a name weakens nothing.
            request.isolation = Level.UPDATE_ATOMIC.number
        attempt.phase = Phase.ABORTED
    try:
        reply: Reply = yield request, attempt.settings.outcome_s
        if reply.HasField("error") or reply.replayed:
            raise attempt.failure_in(reply)
    except Unsupported:
        # The store lacks the level, so the attempt could never have relied on its reads.
        return False
    except AftError as answer:
        # A parallel function has aborted, after it has confirmed its own failure.
        if answer.code == "ABORTED" and answer.reason in ("client", "settled_aborted"):
            return True
        # A duplicate has found the order sold out, and no retry may place it.
        if answer.reason == "out_of_range":
            return True
        # The sidecar may know of a level that this function does not.
        if _has_reasons(attempt) or isinstance(answer, (AlreadyCommitted, Conflict)):
            attempt.objection = as_objection(answer, attempt.id)
    return True


def _has_reasons(attempt: Attempt) -> bool:
    """Whether the attempt is known to rely on its reads, or on an id that others may use."""
    has_chosen_id = attempt.once is not None and not attempt.once.is_generated
    return has_chosen_id or attempt.relies_on_reads
