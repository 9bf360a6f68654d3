"""Runs a plan as one transaction, and retries all its functions together."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Executor
from dataclasses import replace
from typing import Any

from aft import _traceparent, _user_functions
from aft._isolation import Isolation
from aft._stored_results import Serializer
from aft.client import Client
from aft.dag._plans import Schedule
from aft.dag._platforms import Local, OnExecutor, Platform
from aft.decorator import default_client
from aft.errors import AftError, AlreadyCommitted, InvalidRequest, WrongType
from aft.policy import RetryPolicy
from aft.results import Result, Uncommitted
from aft.tokens import Token, Tokens, as_tuple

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
) -> Result[Any]:
    """Run ``plan(*args)``, and commit the writes of all functions that the plan calls, or none.

    The plan uses `call` and `gather`. In its value, branches are replaced by their values. If a worker
    or a node is lost, the whole plan runs again under the same id. An exception of a function or of the
    plan aborts the transaction and is raised. A branch that the plan has not used raises
    `UnjoinedBranch`.

    ``on`` runs the functions: a platform, or an executor of `concurrent.futures`. By default they run in
    this thread. ``client`` begins and commits the transaction; by default the default client does.
    ``timeout`` is the longest wait for one function in seconds, including its time in a queue. The other
    options are those of `aft.Client.run`.
    """
    _user_functions.check_function(plan)
    # Written so that NaN is refused, too.
    if not 0 < timeout <= TIMEOUT_MAX_S:
        raise InvalidRequest(f"timeout must be above 0 and at most {TIMEOUT_MAX_S:g} seconds")
    chosen = client or default_client()
    platform, session = _platform_of(on, chosen), as_tuple(after)

    def try_once(id: str) -> Uncommitted[Any]:  # noqa: A002
        # The transaction begins here, so that a DAG can have several sources.
        with chosen.step(id=id, after=session, isolation=isolation) as txn:
            pass
        token = replace(txn.token, traceparent=_traceparent.current())
        try:
            return Schedule(token, txn.id, platform, timeout).run(lambda: plan(*args))
        except BaseException as error:
            _abort(chosen, token, error)
            raise

    return chosen.run_dag(
        try_once,
        id=id,
        retries=retries,
        deadline=deadline,
        serializer=serializer,
        fingerprint=fingerprint,
    )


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


def _abort(client: Client[Any], token: Token, why: BaseException) -> None:
    """Free what the nodes hold for a failed try. If this fails, their time-outs do it."""
    try:
        with client.step(token) as txn:
            txn.abort()
    except AlreadyCommitted:
        # Another process has run the same id, so this run is a replay.
        if isinstance(why, Exception):
            raise
    except AftError:
        return
