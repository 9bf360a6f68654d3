"""Which failures of a function need the sidecar's confirmation, and what takes their place.

A function may fail because it has read an outdated value, or the write of its own duplicate.
"""

from __future__ import annotations

from aft._flows.base.retries import is_fault_of_program, is_retryable, single_errors
from aft._protocol.flow import ShieldedError
from aft.errors import (
    AftError,
    AlreadyCommitted,
    IdReused,
    OutcomeUnknown,
    RetryableError,
    StoreUnavailable,
)


def is_decision(error: BaseException, id: str) -> bool:  # noqa: A002
    """Whether an error is the function's own answer: no interrupt, and no news of its transaction."""
    if not isinstance(error, Exception) or is_retryable(error, begun=True):
        return False
    if is_fault_of_program(error) or _is_expired(error):
        return False
    outcomes = (AlreadyCommitted, OutcomeUnknown)
    return not any(isinstance(one, outcomes) and one.id == id for one in single_errors(error))


def as_objection(answer: AftError, id: str) -> AftError:  # noqa: A002
    """Give the error for a confirmation that has failed. The attempt itself has taken no effect."""
    if isinstance(answer, (RetryableError, AlreadyCommitted, IdReused)) or _is_expired(answer):
        return answer
    objection = StoreUnavailable(f"the function's failure cannot be confirmed: {answer.message}", id)
    objection.reason, objection.is_restart = answer.reason, answer.is_restart
    return objection


def _is_expired(error: BaseException) -> bool:
    """Whether a token has outlived its id. No error that asks for a retry may replace this one."""
    return isinstance(error, AftError) and error.reason == "token_expired"


def unshielded(error: BaseException) -> BaseException:
    """Give an error as the function has raised it."""
    return error.error if isinstance(error, ShieldedError) else error
