"""Carries the requests of an asyncio client to a sidecar on any machine.

Threads of this pool wait for the answers. So the event loop never blocks, and one client works with any
number of loops.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import time
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, TypeVar

from aft import _ipc
from aft._network.pool import NetworkPool
from aft._network.target import Remote
from aft._per_process import PerProcess
from aft._requests import Request
from aft._round_trip import UNDO_S
from aft.errors import InvalidRequest

R = TypeVar("R")

THREADS_MAX = 128
"""How many requests may be in progress at once. Other requests wait."""


class AsyncNetworkPool:
    """The connections and threads of one client."""

    def __init__(self, remote: Remote) -> None:
        self._remote, self.address = remote, remote.name
        self._pool = NetworkPool(remote)
        self._is_closed = False
        self._threads = PerProcess(_new_threads)

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle without the connections: the receiver opens its own."""
        return type(self), (self._remote,)

    async def ask(self, request: Request[R], within_s: float) -> R:
        """Send a request and wait for the answer."""
        if self._is_closed:
            raise InvalidRequest("the client is closed")
        # The thread needs the current span.
        in_context = contextvars.copy_context().run
        asking = self._threads.get().submit(in_context, self._ask, request, time.monotonic() + within_s)
        try:
            return await asyncio.wrap_future(asking)
        except asyncio.CancelledError:
            asking.add_done_callback(functools.partial(self._undo_later, request))
            raise

    def close(self) -> None:
        """Accept no more requests. Close the connections when all requests have ended."""
        self._is_closed = True
        self._threads.get().shutdown(wait=False)
        self._pool.close()

    def _ask(self, request: Request[R], until: float) -> R:
        within_s = until - time.monotonic()
        if within_s <= 0:
            why = f"{THREADS_MAX} other requests were under way all the time"
            raise _ipc.not_sent(why, request.transaction_id)
        return self._pool.ask(request, within_s)

    def _undo_later(self, request: Request[R], asking: Future[R]) -> None:
        """Abort the transaction that a cancelled start has begun: the caller never learns its id."""
        if asking.cancelled() or asking.exception() is not None:
            return
        abort = request.undo(asking.result())
        if abort is not None:
            # A closed client has no threads. The sidecar then ends the transaction after its time-out.
            with contextlib.suppress(RuntimeError):
                self._threads.get().submit(self._pool.ask, abort, UNDO_S)


def _new_threads() -> ThreadPoolExecutor:
    return ThreadPoolExecutor(THREADS_MAX, "aft-network")
