"""Which errors are retried, and the pauses between the tries."""

from __future__ import annotations

import builtins
from collections.abc import Callable
from typing import Any, TypeVar

from aft import _telemetry
from aft._flows.base.settings import Settings
from aft._protocol.flow import Flow, Reply, Request
from aft._protocol.replies import error_of
from aft._protocol.sidecar import Sidecar
from aft.errors import (
    AftError,
    Conflict,
    OutcomeUnknown,
    RetryableError,
    SidecarUnavailable,
    StoreUnavailable,
)
from aft.policy import Retry, RetryPolicy

T = TypeVar("T")

CONFLICT_PAUSE_TRIES = 8
"""The longest pause after a conflict, as a multiple of the duration of a try."""


CONFLICT_PAUSE_MAX_S = 0.2
"""The longest pause after a conflict, however long the try took, in seconds."""

TIMELESS_TRIES_MAX = 1000
"""On the fake's clock, a try takes no time. Further tries pause, so that they reach the deadline."""


PAUSES_S = (0.05, 0.25)
"""The shortest and the longest pause between two looks for the next sidecar, in seconds.

The pauses do not grow, so a client stalls hardly longer than its sidecar is away.
"""


def ask(request: Request, within_s: float, id: str | None = None) -> Flow[Reply]:  # noqa: A002
    """Send a request once, and raise its failure."""
    reply: Reply = yield request, within_s
    if reply.HasField("error"):
        raise error_of(reply, id, request.attempt or None)
    return reply


def ask_patiently(settings: Settings, request: Request) -> Flow[Reply]:
    """Send a request without a transaction, and wait for a sidecar that restarts."""
    return outlasting(settings, lambda: ask(request, settings.deadline_s))


def greet(settings: Settings, sidecar: Sidecar) -> Flow[None]:
    """Raise if no sidecar has ever served at the address. A later wait would outlast that error."""
    if not sidecar.has_answered:
        yield from ask_patiently(settings, Request(wants_limits=True))


def poll_pause_s(draw: float) -> float:
    """Give the pause before the next look, in seconds. ``draw`` is random, from 0 to 1."""
    shortest_s, longest_s = PAUSES_S
    return shortest_s + draw * (longest_s - shortest_s)


def is_restart(error: BaseException | None) -> bool:
    """Whether a drain or a restart of the sidecar has caused an error."""
    return isinstance(error, AftError) and error.is_restart


def outlasting(
    settings: Settings, make: Callable[[], Flow[T]], until: float | None = None, has_waited: bool = False
) -> Flow[T]:
    """Run the flow that ``make`` gives, and a new one each time that a restart leaves it without effect.

    The wait ends at ``until``; the default is the client's restart deadline from now.
    """
    if until is None:
        until = settings.clock() + settings.restart_deadline_s
    while True:
        try:
            return (yield from make())
        except RetryableError as error:
            wait_s, has_waited = restart_pause_s(settings, error, until, has_waited), True
        yield wait_s


def restart_pause_s(settings: Settings, error: BaseException, until: float, has_waited: bool) -> float:
    """Give the pause before the next look for a sidecar. Raises the error if no wait can help."""
    left_s = until - settings.clock()
    # The first request after a change of the password fails before the sidecar has ended.
    may_cause_restart = settings.renews_address and isinstance(error, StoreUnavailable)
    if not (
        isinstance(error, RetryableError) and (error.is_restart or may_cause_restart) and left_s > 0
    ):
        raise error
    if not has_waited:
        _telemetry.report_wait(error, left_s)
    return min(poll_pause_s(settings.draw()), left_s)


def retry_after(settings: Settings, retry: Retry) -> Flow[None]:
    """Report a retry, and wait until it may begin."""
    _telemetry.report_retry(retry, settings.on_retry)
    yield retry.pause_s


def count_tries(error: BaseException, tries: int) -> None:
    """Note the number of tries in the error that may end a run."""
    if isinstance(error, AftError):
        error.attempts = tries


def pause_s(
    settings: Settings,
    policy: RetryPolicy,
    failures: int,
    until: float,
    took_s: float = 0.0,
    error: BaseException | None = None,
) -> float | None:
    """How long to wait before the next try; ``None`` if there is no next try.

    A conflict means that another transaction has committed, so the next try need not wait for anything.
    The pause only spreads the tries of functions that compete. Without it, most of their tries would be
    in vain, and take time from the one that succeeds.

    Two processes that try one id fence each other's attempts. One of them succeeds only if the other
    waits for as long as a try takes. So from the second failure on, the pause can be twice as long as
    the last try.

    After a restart, the pause does not grow with the failures. It grows with the duration of the try,
    because a DAG runs its first functions again and again while the node of a later one is away.
    """
    left_s = until - settings.clock()
    # Written so that NaN allows no retry, either.
    if policy.is_last(failures) or not left_s > 0:
        return None
    draw = settings.draw()
    if error is not None and any(isinstance(one, Conflict) for one in single_errors(error)):
        if not took_s and failures > TIMELESS_TRIES_MAX:
            return min(CONFLICT_PAUSE_MAX_S, left_s)
        return min(draw * min(took_s * CONFLICT_PAUSE_TRIES, CONFLICT_PAUSE_MAX_S), left_s)
    if is_restart(error):
        return min(max(poll_pause_s(draw), draw * min(took_s, policy.longest_pause_s)), left_s)
    try_s = draw * 2 * took_s if failures > 1 else 0.0
    return min(max(policy.pause_s(failures, draw), try_s), left_s)


def advised_pause_s(
    settings: Settings, policy: RetryPolicy, error: BaseException, until: float
) -> float | None:
    """Give the pause that the sidecar has advised, unless the user has chosen the pauses."""
    advice = error._advice if isinstance(error, AftError) else None
    has_own_pauses = RetryPolicy(policy.retries) != policy
    if advice is None or (has_own_pauses and not isinstance(error, Conflict)):
        return None
    return max(min(advice[0], until - settings.clock()), 0.0)


_GROUP: Any = vars(builtins).get("BaseExceptionGroup", ())
"""The exception of ``asyncio.TaskGroup``. Python 3.10 has neither."""


def single_errors(error: BaseException) -> list[BaseException]:
    """Give the errors in an exception group and in its groups, or else the error itself."""
    group: Any = error
    if isinstance(error, _GROUP):
        return [single for one in group.exceptions for single in single_errors(one)]
    return [error]


def is_retryable(error: BaseException, begun: bool) -> bool:
    """Whether a new attempt may follow an error. ``begun`` says whether the failed attempt had begun.

    Before an attempt has begun, ``OutcomeUnknown`` is retryable: the sidecar begins no attempt before it
    knows the outcome of the earlier ones.
    """
    kinds = (RetryableError, SidecarUnavailable, *(() if begun else (OutcomeUnknown,)))
    return all(isinstance(one, kinds) and not is_fault_of_program(one) for one in single_errors(error))


def needs_serial_run(error: BaseException | None) -> bool:
    """Whether a plan's result would be wrong, unless its functions run one after the other."""
    return isinstance(error, Conflict) and error.reason == "needs_row"


def is_fault_of_program(error: BaseException) -> bool:
    """Whether a conflict is between the functions of one DAG, and so would be the same in each try."""
    return isinstance(error, Conflict) and error.reason in ("parallel_writes", "duplicate_step")
