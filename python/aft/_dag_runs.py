"""Runs the functions of a DAG, and retries all of them until their transaction has committed."""

from __future__ import annotations

import functools
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from aft._effects import Flow, call_function
from aft._flows import (
    SUCCESSORS_MAX,
    RunResult,
    Settings,
    count_tries,
    find_commit,
    is_retryable,
    look_for_commit,
    meant_id,
    pause_s,
    retry_after,
    single_errors,
)
from aft._restarts import is_restart, outlasting
from aft._session import in_session
from aft.errors import AlreadyCommitted, InvalidRequest, OutcomeUnknown, TransactionAborted
from aft.ids import id_of_attempt, successor
from aft.policy import Retry, RetryPolicy
from aft.results import Uncommitted
from aft.tokens import as_tuple, commits_of


def run_dag(
    settings: Settings,
    policy: RetryPolicy,
    id: str,  # noqa: A002
    until: float,
    call: Callable[[str], Any],
    commit_dag: Callable[[Uncommitted[Any]], Flow[RunResult]],
    must_commit: bool,
) -> Flow[RunResult]:
    """Call the function that runs a DAG, and retry until the transaction id has taken effect.

    ``commit_dag`` commits what the functions leave uncommitted. With ``must_commit``, they must do so.

    An unknown outcome is retried, too: the id takes effect at most once, and the next attempt learns the
    outcome. A try that has met a restart does not count against the retries of the policy.
    """
    id = yield from outlasting(settings, functools.partial(meant_id, settings, id), until)  # noqa: A001
    failures = counted = 0
    #: An earlier try may have committed.
    is_unknown = False
    while True:
        began = settings.clock()
        try:
            # Another client may begin the transaction, and the id is all that it gets.
            value = yield from call_function(lambda: call(in_session(id, settings.session)))
            if isinstance(value, Uncommitted):
                _check_is_of(value, id)
                committed = yield from commit_dag(value)
                return replace(committed, attempts=failures + 1)
            if must_commit:
                raise InvalidRequest(
                    "the functions have committed, and run_dag can guard only what it commits itself: "
                    "return aft.Uncommitted, or give isolation to the first step, and not to run_dag",
                    id,
                )
        except BaseException as error:
            done = _find_already_committed(error, id)
            if done is not None:
                if done.token is None:
                    done = (yield from find_commit(settings, id, until)) or done
                return _replay(settings, done, id, failures + 1)
            failures += 1
            count_tries(error, failures)
            if not is_retryable(error, begun=False):
                if is_unknown and isinstance(error, Exception):
                    raise _unknown_after(error, id) from error
                raise
            is_unknown = is_unknown or _contains(error, OutcomeUnknown)
            counted += not all(map(is_restart, single_errors(error)))
            wait_s = pause_s(settings, policy, counted, until, settings.clock() - began, error)
            if wait_s is None:
                # A duplicate that has taken effect may have caused the failure. No retry finds that out.
                if isinstance(error, TransactionAborted) and not is_unknown:
                    done = yield from look_for_commit(settings, id)
                    if done is not None:
                        return _replay(settings, done, id, failures)
                if is_unknown and not isinstance(error, OutcomeUnknown):
                    raise _unknown_after(error, id) from error
                raise
            retry = Retry(id, failures, error, wait_s)
        else:
            try:
                done = yield from _commit_of_functions(settings, id, until)
            except InvalidRequest as error:
                if is_unknown:
                    raise _unknown_after(error, id) from error
                raise
            return RunResult(done.id or id, value, False, failures + 1, done.token)
        yield from retry_after(settings, retry)


def _replay(settings: Settings, done: AlreadyCommitted, id: str, tries: int) -> RunResult:  # noqa: A002
    # The client of a function may have found the commit.
    for commit in commits_of(done.token):
        settings.session.add(commit)
    return RunResult(done.id or id, None, True, tries, done.token)


def _check_is_of(dag: Uncommitted[Any], id: str) -> None:  # noqa: A002
    """Refuse the tokens of another transaction: it would take effect again with each retry."""
    for token in as_tuple(dag.tokens):
        of = token.id or id_of_attempt(token.attempt)
        if token.attempt and not _is_successor(of, id):
            raise InvalidRequest(
                "the functions began another transaction: begin it with step(id=id)", id
            )


def _unknown_after(error: BaseException, id: str) -> OutcomeUnknown:  # noqa: A002
    """Make the error for a failed last try, if an earlier try may still take effect."""
    return OutcomeUnknown(f"an earlier try may have committed, and the last one failed: {error}", id)


def _commit_of_functions(settings: Settings, id: str, until: float) -> Flow[AlreadyCommitted]:  # noqa: A002
    """Find the commit of a DAG whose functions have ended. Without one, raise ``InvalidRequest``."""
    done = yield from find_commit(settings, id, until)
    if done is None:
        raise InvalidRequest("the functions are done, and none of them has committed", id)
    return done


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


def _contains(error: BaseException, kind: type[BaseException]) -> bool:
    """Whether an error, or an error in its exception group, is of a kind."""
    return any(isinstance(one, kind) for one in single_errors(error))
