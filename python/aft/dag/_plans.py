"""Runs a plan as one transaction, and retries all its functions together."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Executor
from datetime import timedelta
from typing import Any, Concatenate, TypeVar

from aft import _telemetry
from aft._flows.attempts import endings
from aft._flows.base import dag_tries
from aft._flows.base.options import Options
from aft._flows.base.retries import needs_serial_run
from aft._flows.base.steps import UNNAMED
from aft._functions import calls
from aft._functions.streams import renewing
from aft.client import Client
from aft.dag._branches import Branch
from aft.dag._inputs import InputUsedUp
from aft.dag._platforms import Local, OnExecutor, Platform
from aft.dag._reruns import Reruns
from aft.dag._schedule import Schedule
from aft.dag._tasks import (
    Reads,
    check_is_function,
    in_trace,
)
from aft.dag._tries import reads_after
from aft.decorator import default_client
from aft.errors import InvalidRequest, RetryableError, WrongType
from aft.policy import Isolation, RetryPolicy
from aft.results import Result, Serializer, Uncommitted, changed
from aft.tokens import Token, Tokens, as_tuple
from aft.transaction import Transaction

T = TypeVar("T")


def call(
    function: Callable[Concatenate[Transaction[Any], ...], T], /, *args: Any, **kwargs: Any
) -> Branch[T]:
    """Call a function as a part of the running DAG, without waiting for it.

    An argument can be a `Branch`, also inside lists, tuples and the values of dicts. Then the function
    starts after that branch, receives its value, and sees its writes. The function also sees the writes
    of all branches that the plan has gathered before.
    """
    check_is_function(function)
    return Schedule.current().add(function, args, kwargs)


def gather(*branches: Branch[Any] | list[Branch[Any]]) -> list[Any]:
    """Wait for branches and return their values. Later calls see the writes of these branches.

    If the calls would lose an update, they first run again serially, so the values are those of the
    serial run. Raises the exception of the first function of the DAG that has failed. Then the DAG
    cannot commit, even if the plan handles the exception.
    """
    for one in branches:
        if not isinstance(one, (Branch, list)):
            raise WrongType(
                f"gather takes branches, not {type(one).__name__!r}: write gather(*branches)"
            )
    values: list[Any] = Schedule.current().gather(list(branches))
    return values


DEADLINE_S = 300.0
"""How long a DAG is retried by default, in seconds. Several functions can time out in this time."""

TIMEOUT_S = 60.0
"""Default wait for the reply of one function, in seconds: the default idle time-out of a sidecar."""

TIMEOUT_MAX_S = 86_400.0
"""Longest wait for the reply of one function, in seconds."""


def run(
    plan: Callable[..., Any],
    /,
    *args: Any,
    on: Platform | Executor | None = None,
    client: Client[Any] | None = None,
    id: str | None = None,  # noqa: A002
    after: Tokens = (),
    isolation: Isolation | None = None,
    retries: int | RetryPolicy | None = None,
    deadline: float = DEADLINE_S,
    timeout: float = TIMEOUT_S,
    serializer: Serializer | None = "auto",
    fingerprint: str | bytes | None = None,
    scope: str | None = None,
    name: str | None = None,
    fresh: bool | None = None,
    remember: float | timedelta | None = None,
    returns: Any = None,
) -> Result[Any]:
    """Run ``plan(*args)``, and commit the writes of all functions that the plan calls, or none.

    The plan uses `call` and `gather`. In its value, branches are replaced by their values. If a worker
    or its sidecar is lost, only that function runs again. After a conflict, the whole plan runs again
    under the same id, or only its last function if that is the cause. Both count against ``retries``.
    If parallel functions would lose an update, the calls run again serially, which needs no retry. That
    happens before `gather` returns them. If it concerns calls that the plan has gathered earlier, the
    plan is called again. After an exception of a function or of the plan, nothing takes effect. It is
    raised if its reasons stand, as in `aft.Client.run`. A branch that the plan has not used raises
    `UnjoinedBranch`.

    ``on`` runs the functions: a platform, or an executor of `concurrent.futures`. By default they run in
    this thread. ``client`` begins and commits the transaction; by default the default client does.
    ``timeout`` is the longest wait for one function in seconds, including its time in a queue. The other
    options are those of `aft.Client.run`.
    """
    calls.check_function(plan)
    # Written so that NaN is refused, too.
    if not 0 < timeout <= TIMEOUT_MAX_S:
        raise InvalidRequest(f"timeout must be above 0 and at most {TIMEOUT_MAX_S:g} seconds")
    chosen = client or default_client()
    platform, session = _platform_of(on, chosen), as_tuple(after)
    run_plan: Callable[[tuple[Schedule, int]], Uncommitted[Any]] = renewing(
        lambda given: given[0].run(plan, args, calls_min=given[1]), args, {}, plan
    )
    reruns = Reruns(chosen, retries, deadline)
    reads: Reads = "moment"
    schedule: Schedule | None = None
    has_needed_serial_run = False

    def try_once(id: str) -> Uncommitted[Any]:  # noqa: A002
        nonlocal reads, has_needed_serial_run
        dag = dag_tries.current() or dag_tries.DagTry(id, chosen._settings.session, None)
        failure = dag.last_error
        if schedule is not None and schedule.is_serial:
            reads = "row"
        reruns.tries += not needs_serial_run(failure)
        # Such a failure uses no retry up, so only one of them may be cured in another way.
        if schedule is not None and not (has_needed_serial_run and needs_serial_run(failure)):
            has_needed_serial_run = has_needed_serial_run or needs_serial_run(failure)
            dag.note_beginning(schedule.first.attempt)
            dag.may_run_serially = not schedule.is_wholly_serial
            if (cured := schedule.repeat_last_call(failure)) is not None:
                return cured
        reads = reads_after(reads, failure, reruns.tries - 1)
        dag.may_run_serially = reads != "row"
        if schedule is None or not needs_serial_run(failure):
            return call_plan(id)
        if (replayed := schedule.replay()) is None:
            return call_plan_serially(id, schedule)
        dag.may_run_serially = not schedule.is_wholly_serial
        return replayed

    def call_plan_serially(id: str, earlier: Schedule) -> Uncommitted[Any]:  # noqa: A002
        nonlocal schedule
        if earlier.has_shrunk_argument:
            why = "a serial rerun has to call the plan again, and the plan has removed items"
            raise InputUsedUp(f"{why} from one of its arguments", id)
        try:
            return call_plan(id, earlier.first_calls)
        except InputUsedUp:
            schedule = earlier
            if (replayed := earlier.replay(is_used_up=True)) is None:
                raise
            return replayed

    def begin(id: str) -> tuple[Token, str]:  # noqa: A002
        # The transaction begins here, so that a DAG can have several sources.
        options = Options(id, after=session, wait=0.0, fresh=fresh, remember=remember)
        with chosen._step(UNNAMED, None, options, isolation, abort_on_error=True) as txn:
            pass
        return in_trace(txn.token, _telemetry.traceparent()), txn.id

    def call_plan(id: str, calls_min: int = 0) -> Uncommitted[Any]:  # noqa: A002
        nonlocal schedule
        level = chosen._settings.level(isolation)
        schedule = Schedule(chosen, lambda: begin(id), platform, timeout, reruns, reads, level)
        try:
            return run_plan((schedule, calls_min))
        except BaseException as error:
            if reasons := schedule.reasons_of(error):
                _confirm(chosen, reasons, error)
            raise

    result = chosen.run_dag(
        try_once,
        id=id,
        retries=reruns.policy_of_plan(),
        deadline=deadline,
        serializer=serializer,
        fingerprint=fingerprint,
        **calls.given(scope=scope, name=name, remember=remember, returns=returns),
    )
    return changed(result, attempts=result.attempts + reruns.replays) if reruns.replays else result


def _platform_of(on: Platform | Executor | None, client: Client[Any]) -> Platform:
    if on is None:
        return Local(client)
    if isinstance(on, Executor):
        return OnExecutor(on, client)
    if hasattr(on, "submit") or not hasattr(on, "start"):
        raise WrongType(
            f"functions cannot run on {type(on).__name__!r}: give an executor of concurrent.futures, "
            "or a platform such as aft.dag.dask.Dask(client)"
        )
    return on


def _confirm(client: Client[Any], tokens: tuple[Token, ...], error: BaseException) -> None:
    """Raise in place of a plan's error that does not stand."""
    try:
        with client._step(UNNAMED, tokens, abort_on_error=True) as txn:
            txn._driver.drive(endings.check_failure(txn._attempt, error, aborts=False))
    except RetryableError as objection:
        raise objection from error
