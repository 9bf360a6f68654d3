"""Runs operations as coroutines of asyncio. Many of them share a connection."""

import asyncio
import itertools
import math
import os
import socket
import time
from typing import Any, Dict, List, Optional, Tuple, TypeVar, Union

from . import zmtp
from .errors import Error
from .steps import CLOSED_BY_PEER, Address, Ask, Connect, Link, Lost, Steps

T = TypeVar("T")

#: The scheduler drops the replies beyond 20,000 that it cannot send on a connection.
_OPERATIONS_MAX = 1000
_SILENCE = Lost(cause=None, was_sent=True)


class _Link(Link, asyncio.Protocol):
    """A connection on which each request has an id."""

    def __init__(self, address: Address) -> None:
        super().__init__(address)
        #: How many operations use the link.
        self.operations = 0
        #: False once the connection has failed or has been silent. No further operation then gets it.
        self.is_usable = True
        self._loop = asyncio.get_event_loop()
        self._transport: Any = None
        self._reader = zmtp.Reader()
        self._ids = itertools.count()
        self._waiters: Dict[bytes, asyncio.Future[Any]] = {}
        #: Why the connection has ended.
        self._end: Optional[str] = None
        #: The bytes that have arrived, and those that have had to wait for room in the socket.
        self._counted_bytes = 0
        self._connecting = self._loop.create_task(self._connect())

    async def opened(self, wait_s: float) -> Union["_Link", Lost]:
        if self._reader.is_ready:
            return self
        outcome = await self._wait(self._new_id(), wait_s, math.inf)
        if outcome is None:
            return self
        self.is_usable = False
        return Lost(outcome.cause, was_sent=False)

    async def ask(self, step: Ask) -> Any:
        if self._end is not None:
            return Lost(self._end, was_sent=False)
        request_id = self._new_id()
        waiting_bytes = self._transport.get_write_buffer_size()
        self._transport.write(zmtp.request(step.body, request_id))
        self._counted_bytes += self._transport.get_write_buffer_size() - waiting_bytes
        return await self._wait(request_id, step.wait_s, step.silence_s)

    def close(self, cause: str = "the client has closed the connection") -> None:
        if self._end is not None:
            return
        self._end = cause
        self.is_usable = False
        self._connecting.cancel()
        if self._transport is not None:
            self._transport.abort()
        self._wake_all(Lost(cause, was_sent=True))

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        transport.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        transport.write(zmtp.HANDSHAKE)

    def connection_lost(self, error: Optional[Exception]) -> None:
        self.close(_words_of(error) if error else CLOSED_BY_PEER)

    def data_received(self, data: bytes) -> None:
        self._counted_bytes += len(data)
        was_ready = self._reader.is_ready
        try:
            replies = self._reader.feed(data)
        except zmtp.NotZeroMq as error:
            self.close(str(error))
            return
        if self._reader.is_ready and not was_ready:
            self._wake_all(None)
        for frames in replies:
            # An operation that was cancelled, or has timed out, has left no waiter.
            _wake(self._waiters.get(frames[0]), frames[-1])

    async def _connect(self) -> None:
        try:
            await self._loop.create_connection(lambda: self, *self.address)
        except OSError as error:
            self.close(_words_of(error))

    def _new_id(self) -> bytes:
        return b"%d" % next(self._ids)

    def _wake_all(self, outcome: Optional[Lost]) -> None:
        for waiter in self._waiters.values():
            _wake(waiter, outcome)

    def _progress(self) -> int:
        """Give a number that rises while the scheduler sends, or takes a large request."""
        waiting_bytes: int = self._transport.get_write_buffer_size() if self._transport else 0
        return self._counted_bytes - waiting_bytes

    async def _wait(self, request_id: bytes, wait_s: float, silence_s: float) -> Any:
        until = time.monotonic() + wait_s
        waiter = self._waiters[request_id] = self._loop.create_future()
        timer: asyncio.TimerHandle

        def watch(progress_before: int, silent_at: float) -> None:
            nonlocal timer
            now = time.monotonic()
            if self._progress() != progress_before:
                silent_at = now + silence_s
            elif now >= min(until, silent_at):
                # If the scheduler's machine has died, only a new connection finds that out.
                self.is_usable = False
            if now >= min(until, silent_at):
                _wake(waiter, _SILENCE)
            else:
                timer = self._loop.call_later(
                    min(until, silent_at) - now, watch, self._progress(), silent_at
                )

        first_s = min(wait_s, silence_s)
        timer = self._loop.call_later(first_s, watch, self._progress(), time.monotonic() + silence_s)
        try:
            return await waiter
        finally:
            timer.cancel()
            del self._waiters[request_id]


def _wake(waiter: "Optional[asyncio.Future[Any]]", outcome: Any) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(outcome)


def _words_of(error: Exception) -> str:
    """Asyncio replaces the system's words for a refused connection."""
    number = getattr(error, "errno", None) or 0
    return os.strerror(number) if number > 0 else str(error)


class MultiplexedTransport:
    """The connections of one client. Each event loop, and each forked child, has its own."""

    def __init__(self) -> None:
        self._links: Dict[Tuple[int, asyncio.AbstractEventLoop], List[_Link]] = {}
        self._is_closed = False

    async def close(self) -> None:
        """Close the idle connections of this loop. Each other one is closed when its operations end."""
        self._is_closed = True
        links = self._own_links()
        for link in [link for link in links if not link.operations]:
            links.remove(link)
            link.close()
        # A transport closes its socket in the loop's next round.
        await asyncio.sleep(0)

    async def run(self, steps: Steps[T]) -> T:
        """Drive an operation to its end."""
        if self._is_closed:
            raise Error("the client is closed")
        links = self._own_links()
        link: Any = None
        outcome: Any = None
        try:
            while True:
                step = steps.send(outcome)
                if isinstance(step, Ask):
                    outcome = await link.ask(step)
                elif isinstance(step, Connect):
                    finished, link = link, None
                    self._release(finished, links)
                    link = _take(step.address, links)
                    outcome = await link.opened(step.wait_s)
                else:
                    outcome = None
                    await asyncio.sleep(step.seconds)
        except StopIteration as end:
            result: T = end.value
            return result
        finally:
            self._release(link, links)

    def _own_links(self) -> List[_Link]:
        owner = os.getpid(), asyncio.get_event_loop()
        if owner not in self._links:
            for pid, loop in list(self._links):
                if loop.is_closed():
                    self._links.pop((pid, loop), None)
            self._links[owner] = []
        return self._links[owner]

    def _release(self, link: Optional[_Link], links: List[_Link]) -> None:
        if link is None:
            return
        link.operations -= 1
        if link.operations:
            return
        # The first link to each scheduler stays for the next operation.
        first = next(other for other in links if other.address == link.address)
        if self._is_closed or not link.is_usable or link is not first:
            links.remove(link)
            link.close()


def _take(address: Address, links: List[_Link]) -> _Link:
    # A connection may have ended while it was idle.
    links[:] = [link for link in links if link.is_usable or link.operations]
    for link in links:
        if link.address == address and link.is_usable and link.operations < _OPERATIONS_MAX:
            break
    else:
        link = _Link(address)
        links.append(link)
    link.operations += 1
    return link
