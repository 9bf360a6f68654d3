"""Runs the functions of a DAG, until their transaction id has taken effect."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

from aft._flows.attempts.attempt_options import AttemptOptions
from aft._flows.base import dag_tries, outcomes, retries
from aft._flows.base.confirmation import is_decision
from aft._flows.base.options import Options
from aft._flows.base.retries import (
    count_tries,
    is_restart,
    is_retryable,
    pause_s,
    single_errors,
)
from aft._flows.base.settings import Settings, checked_deadline
from aft._flows.chains import dag_errors
from aft._flows.running.blocks import join
from aft._flows.running.runs import commit_dag, replay_of
from aft._protocol.flow import Flow
from aft._protocol.replies import as_of_named_steps
from aft._protocol.sidecar import Sidecar
from aft._wire import v1_pb2 as v1
from aft.errors import (
    AlreadyCommitted,
    Conflict,
    IdReused,
    InvalidRequest,
    OutcomeUnknown,
    TransactionAborted,
)
from aft.ids import SUCCESSORS_MAX, id_of_attempt, new_id, scoped, successor
from aft.policy import (
    Retry,
)
from aft.results import Result, Uncommitted, changed
from aft.tokens import as_tuple, session_of_commit

_NOT_COMMITTED = (
    "the functions are done, and none of them has committed under the id that run_dag has passed: "
    "the last one has aborted, or a first step with another id or a scope has begun another "
    "transaction, which may have taken effect"
)


def run_dag(
    settings: Settings, sidecar: Sidecar, call: Callable[[str], Any], options: Options
) -> Flow[Result[Any]]:
    """Call the function that runs a DAG, and retry until the transaction id has taken effect.

    An unknown outcome is retried, too: the id takes effect at most once, and the next attempt learns the
    outcome. A try that has met a restart does not count against the retries of the policy.
    """
    until, policy = settings.clock() + checked_deadline(options.deadline), options.policy(settings)
    level, once = settings.level(options.isolation), options.once() or v1.Once(id=new_id())
    yield from retries.outlasting(settings, lambda: options.mend_id(settings, once), until)
    # Another client may begin the transaction, and the id is all that it gets.
    id = once.id = scoped(once.scope, once.id)  # noqa: A001
    once.scope, failures, counted = "", 0, 0
    #: An earlier try may have committed.
    is_unknown = False
    # The client's default must not overrule the level of functions that commit by themselves.
    named = None if options.isolation is None else level
    last_error: BaseException | None = None
    while True:
        began = settings.clock()
        dag = dag_tries.DagTry(id, settings.session, named, last_error=last_error)
        dag.fingerprint = once.fingerprint
        try:
            value = yield from _try_functions(settings, sidecar, call, dag, options, is_unknown)
            if isinstance(value, Uncommitted):
                _check_is_of(value, id)
                with _classes_of_named_steps():
                    ending = AttemptOptions(options.id is not None, options.serializer, options.returns)
                    attempt = yield from join(settings, sidecar, level, value.tokens, ending=ending)
                    attempt.once = once
                    token = yield from commit_dag(attempt, value.value, until)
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
            last_error = error
            if (done := _find_already_committed(error, id)) is not None:
                replay = yield from replay_of(settings, options, once, done, None, until)
                return changed(replay, attempts=failures)
            count_tries(error, failures)
            if not is_retryable(error, begun=False):
                if is_unknown and isinstance(error, Exception):
                    raise _unknown_after(error, id) from error
                raise
            is_unknown = is_unknown or any(
                isinstance(one, OutcomeUnknown) for one in single_errors(error)
            )
            # A serial run corrects the order of the functions, so it needs neither a retry nor a pause.
            reruns_serially = dag.may_run_serially and retries.needs_serial_run(error)
            counted += not (reruns_serially or all(map(is_restart, single_errors(error))))
            took_s = settings.clock() - began
            wait_s = 0.0 if reruns_serially else pause_s(settings, policy, counted, until, took_s, error)
            if wait_s is None:
                replay = yield from _give_up_dag(settings, options, once, error, is_unknown)
                return changed(replay, attempts=failures)
            retry = Retry(id, failures, error, wait_s)
        else:
            reply = yield from outcomes.find_replay(settings, once, until, needs_result=False)
            if reply is None:
                refused = InvalidRequest(_NOT_COMMITTED, id)
                raise _unknown_after(refused, id) if is_unknown else refused
            # A `finish` in another process can tell of its replay only through the function's value.
            is_told = isinstance(value, Result) and value.id == (reply.id or id) and value.replayed
            is_replay = dag.replays.get(reply.id or id, is_told)
            return Result(reply.id or id, value, is_replay, failures + 1, session_of_commit(reply.token))
        yield from retries.retry_after(settings, retry)


@contextlib.contextmanager
def _classes_of_named_steps() -> Iterator[None]:
    """`run_dag` commits without a name, and a platform must still tell overlaps from other conflicts."""
    try:
        yield
    except Conflict as conflict:
        raise as_of_named_steps(conflict) from conflict.__cause__


def _try_functions(
    settings: Settings,
    sidecar: Sidecar,
    call: Callable[[str], Any],
    dag: dag_tries.DagTry,
    options: Options,
    is_unknown: bool,
) -> Flow[Any]:
    """Run the functions once. Their error passes only if its reasons stand."""
    level = settings.level(options.isolation)
    id = dag.id  # noqa: A001
    try:
        with dag_tries.running(dag):
            return (yield lambda: call(id))
    except Exception as error:
        is_news = is_retryable(error, begun=False) or _find_already_committed(error, id) is not None
        # The commit of other work under this id is no duplicate.
        is_news = is_news or (isinstance(error, IdReused) and _is_successor(error.id, id))
        # After a try that may have committed, the caller gets `OutcomeUnknown` in place of the error.
        if is_decision(error, id) and not (is_news or is_unknown):
            has_id = options.id is not None
            yield from dag_errors.check_failure(settings, sidecar, dag, level, has_id, error)
            yield from dag_errors.abort_all_tries(settings, sidecar, dag, options, error)
        raise


def _give_up_dag(
    settings: Settings, options: Options, once: v1.Once, error: BaseException, is_unknown: bool
) -> Flow[Result[Any]]:
    """Raise the error of a DAG's last try, unless a duplicate has taken effect."""
    if isinstance(error, TransactionAborted) and not is_unknown:
        reply = yield from outcomes.look_for_replay(settings, once)
        if reply is not None:
            done = outcomes.already_committed(settings, reply, once.id)
            return (yield from replay_of(settings, options, once, done, reply, settings.clock()))
    if is_unknown and not isinstance(error, OutcomeUnknown):
        raise _unknown_after(error, once.id) from error
    raise error


def _check_is_of(dag: Uncommitted[Any], id: str) -> None:  # noqa: A002
    """Refuse the tokens of another transaction: it would take effect again with each retry."""
    for token in as_tuple(dag.tokens):
        of = token.id or id_of_attempt(token.attempt)
        if token.attempt and not _is_successor(of, id):
            raise InvalidRequest(
                "the functions began another transaction: begin it with step(id=id, name=...)", id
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
