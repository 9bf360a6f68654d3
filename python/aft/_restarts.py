"""Waits for a sidecar that drains or restarts. Such a wait is no retry: no function has run."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

from aft import _telemetry
from aft._effects import Flow, pause
from aft.errors import AftError, RetryableError

if TYPE_CHECKING:
    from aft._flows import Settings

T = TypeVar("T")

PAUSES_S = (0.05, 0.25)
"""The shortest and the longest pause between two looks for the next sidecar, in seconds.

The pauses do not grow, so a client stalls hardly longer than its sidecar is away.
"""


def poll_pause_s(draw: float) -> float:
    """Give the pause before the next look, in seconds. ``draw`` is random, from 0 to 1."""
    shortest_s, longest_s = PAUSES_S
    return shortest_s + draw * (longest_s - shortest_s)


def is_restart(error: BaseException | None) -> bool:
    """Whether a drain or a restart of the sidecar has caused an error."""
    return isinstance(error, AftError) and error.is_restart


def outlasting(settings: Settings, make: Callable[[], Flow[T]], until: float | None = None) -> Flow[T]:
    """Run the flow that ``make`` gives, and a new one each time that a restart leaves it without effect.

    The wait ends at ``until``; the default is the client's restart deadline from now.
    """
    if until is None:
        until = settings.clock() + settings.restart_deadline_s
    is_reported = False
    while True:
        try:
            return (yield from make())
        except RetryableError as error:
            left_s = until - settings.clock()
            if not (error.is_restart and left_s > 0):
                raise
            if not is_reported:
                _telemetry.report_wait(error, left_s)
                is_reported = True
        yield from pause(min(poll_pause_s(settings.draw()), left_s))
