"""Flows, in which the protocol is written.

A *flow* is a generator without input or output. It yields *effects*, and receives their results:

- a request and the longest wait for its reply, in seconds: the result is the reply;
- a number of seconds: a pause;
- a function of the user: the result is what the function returns or raises.

The blocking client, the asyncio client and the in-memory sidecar run the same flows.

Flows cost more time than a request to a local sidecar. So a client sends the usual requests of a
transaction itself, and starts a flow only for an answer that is no plain success.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, TypeAlias, TypeVar

from aft._protocol.encoding import Sendable
from aft._wire import v1_pb2 as v1

T = TypeVar("T")

Request: TypeAlias = v1.TransactRequest
Reply: TypeAlias = v1.TransactResponse
Effect: TypeAlias = tuple[Sendable, float] | float | Callable[[], Any]
Flow: TypeAlias = Generator[Effect, Any, T]
Answer: TypeAlias = Reply | BaseException
"""What came of a request that was sent without a flow."""


class Poll(float):
    """A pause until another thread, task or process may have acted.

    The fake lets other pauses pass at once. For this one, it has to let the others run.
    """

    left_s = 0.0
    """How much longer the caller is willing to wait. 0 if the other side is sure to act soon."""

    began_s = 0.0
    """When the caller has begun to wait, by ``time.monotonic``."""

    event_s = float("inf")
    """For how long the caller has nothing to do by itself. The fake's clock jumps no further."""


class ShieldedError(Exception):
    """Holds a ``StopIteration`` or ``GeneratorExit`` of the user's function.

    A flow is a generator, so Python would take the bare exception for the end of the flow.
    """

    def __init__(self, error: BaseException) -> None:
        super().__init__(error)
        self.error = error


def shielded(function: Callable[[], Any]) -> Any:
    """Call a function of the user inside a flow."""
    try:
        return function()
    except (StopIteration, GeneratorExit) as error:
        raise ShieldedError(error) from None


def known(value: T, error: BaseException | None = None) -> Flow[T]:
    """Make a flow of what has happened without one."""
    yield from ()
    if error is None:
        return value
    context = error.__context__
    try:
        raise error
    finally:
        # If the caller handles another exception meanwhile, `raise` has put that one here.
        error.__context__ = context


class NeedsId(Exception):
    """A write without an id was not sent, because its way to the sidecar can lose it unnoticed.

    When a sidecar ends, only the socket ``call`` shows whether the sidecar has read the last request.
    """
