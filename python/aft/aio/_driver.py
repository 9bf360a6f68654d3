"""Runs flows: performs each effect that a flow yields, and sends the result back."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Protocol, TypeVar

from aft._effects import Ask, Effect, Flow, Pause
from aft._requests import Request
from aft._user_functions import ShieldedError, call_coroutine_function

T = TypeVar("T")
R = TypeVar("R")


class AsyncExchange(Protocol):
    """Carries requests to a sidecar, and answers back.

    An exchange may have an ``address``: a text that is equal for all exchanges with the same sidecar.
    """

    async def ask(self, request: Request[R], within_s: float) -> R:
        """Send a request and wait for the answer."""
        ...

    def close(self) -> None:
        """Close all sockets."""


class AsyncDriver:
    """Performs the effects of flows, one after the other."""

    def __init__(
        self,
        exchange: AsyncExchange,
        sleep: Callable[[float], Awaitable[None]] = asyncio.sleep,
    ) -> None:
        self.exchange = exchange
        self._sleep = sleep

    @property
    def address(self) -> object:
        """Names the sidecar: clients with equal addresses can share a transaction."""
        return getattr(self.exchange, "address", self.exchange)

    async def drive(self, flow: Flow[T]) -> T:
        """Run a flow to its end and return its result."""
        answer: Any = None
        error: BaseException | None = None
        while True:
            try:
                effect = flow.send(answer) if error is None else flow.throw(error)
            except StopIteration as end:
                result: T = end.value
                return result
            except ShieldedError as shielded:
                raise shielded.error from None
            answer, error = None, None
            try:
                answer = await self._perform(effect)
            except BaseException as raised:
                error = raised

    async def _perform(self, effect: Effect) -> Any:
        # `match` takes several times as long, and this runs for each request.
        if isinstance(effect, Ask):
            return await self.exchange.ask(effect.request, effect.within_s)
        if isinstance(effect, Pause):
            return await self._sleep(effect.seconds)
        return await call_coroutine_function(effect.function)
