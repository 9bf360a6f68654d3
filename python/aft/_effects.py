"""Flows: the client's side of the protocol, separated from sockets, clocks and event loops.

A *flow* is a generator. It yields *effects*, such as a request to send, and receives their results. A
*driver* performs the effects. The blocking client, the asyncio client and the in-memory sidecar have
drivers of their own and run the same flows, so retries and commits are written once.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Any, Generic, TypeAlias, TypeVar

from aft._requests import Request
from aft.errors import SidecarAway, SidecarUnavailable

T = TypeVar("T")
R = TypeVar("R")


@dataclass(eq=False, repr=False)
class Ask(Generic[R]):
    """Send a request. The result is the answer; the driver may raise ``SidecarUnavailable``."""

    request: Request[R]
    within_s: float


@dataclass(eq=False, repr=False)
class Pause:
    """Wait. There is no result."""

    seconds: float


@dataclass(eq=False, repr=False)
class CallFunction:
    """Call the user's function. The result is what the function returns or raises."""

    function: Callable[[], Any]


class NeedsTransaction(Exception):
    """A write without a transaction was not sent, because its way to the sidecar can lose it unnoticed.

    When a sidecar ends, only the socket ``call`` shows whether the sidecar has read the last request.
    """


Effect: TypeAlias = Ask[Any] | Pause | CallFunction
Flow: TypeAlias = Generator[Effect, Any, T]


def ask(request: Request[R], within_s: float) -> Flow[R]:
    """Send a request and wait for the answer."""
    try:
        answer: R = yield Ask(request, within_s)
    except SidecarUnavailable as error:
        if error.sent and request.can_take_effect:
            raise
        away = SidecarAway(error.message, error.id, error.sent)
        away.hint, away.is_restart = error.hint, error.is_restart
        raise away from error.__cause__
    return answer


def pause(seconds: float) -> Flow[None]:
    """Wait."""
    yield Pause(seconds)


def call_function(function: Callable[[], Any]) -> Flow[Any]:
    """Call the user's function."""
    result = yield CallFunction(function)
    return result
