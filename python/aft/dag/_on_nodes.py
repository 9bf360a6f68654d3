"""Runs a task whose transaction waits on nodes, as it does while a cluster has members of 0.5.0.

All functions then share one attempt, so a second run of a function would read the writes of its first.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from aft._flows.attempts import chain_step, endings
from aft.client import Client
from aft.errors import AftError, AlreadyCommitted, InvalidRequest, OutcomeUnknown, TransactionAborted
from aft.tokens import Token
from aft.transaction import Transaction

if TYPE_CHECKING:
    from aft.dag._tasks import Task


def record_delivery(task: Task, client: Client[Any]) -> None:
    """Commit an empty transaction under an id of the task, which succeeds once in the cluster."""
    digest = hashlib.sha256(f"{task.tokens[0].attempt}/{task.number}".encode()).hexdigest()
    try:
        with client.transaction(f"aft-dag-{digest[:32]}", isolation="read-atomic"):
            pass
    except AlreadyCommitted:
        why = f"the platform has delivered a call of {task.name} twice"
        raise TransactionAborted(why, task.id) from None
    except OutcomeUnknown as unknown:
        why = f"the delivery of a call of {task.name} could not be recorded: {unknown.message}"
        raise TransactionAborted(why, task.id) from None


def step(task: Task, client: Client[Any], call: Callable[[Transaction[Any]], Any]) -> tuple[Any, Token]:
    """Run the function of a task. Returns its value and its token."""
    failure: Exception | None = None
    try:
        with client.step(task.tokens) as txn:
            attempt = txn._attempt
            chain = chain_step.of(attempt)
            chain.branch = task.branch or chain.branch
            # The plan aborts, and not this block. Otherwise a parallel function could report the
            # abort first, and the plan would retry in place of raising the real error.
            try:
                value = call(txn)
            except Exception as error:
                failure = error
                txn._driver.drive(endings.check_failure(attempt, error, aborts=False))
    except InvalidRequest as refused:
        # The block refuses to end after a failed write. The write's own error says more.
        if failure is None or refused.__cause__ is failure:
            raise
    if failure is not None:
        raise failure
    return value, txn.token


def abort(client: Client[Any], token: Token, why: BaseException) -> None:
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
