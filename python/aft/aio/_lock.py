"""A lock with a lease and a fencing token."""

from __future__ import annotations

import math
import threading
from types import TracebackType

from aft._flows.base.settings import Settings
from aft._flows.requests.locks import LOCAL_REQUEST_WAIT_S, TTL_S, Holder
from aft._flows.requests.waiting import REQUEST_WAIT_S, Line, Wait, check_is_open, checked_seconds
from aft._protocol.arguments import checked_name
from aft._protocol.flow import Flow
from aft._transport.background import Waits
from aft.aio._transports import AsyncDriver
from aft.errors import InvalidRequest, Unsupported, quoted


class AsyncLock:
    """The context manager behind ``async with client.lock(name) as lock``."""

    def __init__(
        self, driver: AsyncDriver, settings: Settings, name: str, ttl: float, wait: float | None
    ) -> None:
        self._driver = driver
        self._settings = settings
        self._name = checked_name(name, "name")
        self._ttl_s = checked_seconds(ttl, "ttl", *TTL_S)
        self._wait_s = math.inf if wait is None else checked_seconds(wait, "wait", 0)
        self._holder: Holder | None = None
        # Never waited for: it only tells whether a block uses this object.
        self._is_open = threading.Lock()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {quoted(self._name)}>"

    @property
    def name(self) -> str:
        """The name of the lock."""
        return self._name

    @property
    def token(self) -> int:
        """The fencing token. It is greater than the tokens of all earlier holders, and below 2**63."""
        return self._taken().token

    @property
    def lost(self) -> bool:
        """Whether the lease has ended before the block did. Another holder may have the lock then."""
        return self._taken().is_lost

    def _taken(self) -> Holder:
        if self._holder is None:
            raise InvalidRequest(
                f"the lock {quoted(self._name)} was not taken: use it in a `with` block"
            )
        return self._holder

    async def __aenter__(self) -> AsyncLock:
        waits = self._driver.waits.for_job()
        check_is_open(waits)
        if not self._is_open.acquire(False):
            raise InvalidRequest("this lock is in use: call `lock` once for each `with` block")
        holder = Holder(self._settings, self._name, self._ttl_s)
        try:
            await self._take(holder, waits)
            holder.keep(self._driver.transport)
        except BaseException as error:
            self._is_open.release()
            if not isinstance(error, (GeneratorExit, Unsupported)):
                await self._end(holder, holder.give_up(error))
            raise
        self._holder = holder
        return self

    async def _take(self, holder: Holder, waits: Waits) -> None:
        driver = self._driver
        # Over the network, only a missing reply shows that the sidecar is gone.
        is_local = driver.transport.is_local and not driver.transport.is_in_memory
        wait = Wait(self._settings, self._wait_s, LOCAL_REQUEST_WAIT_S if is_local else REQUEST_WAIT_S)
        if await driver.drive(holder.take_if_free(driver.transport, wait)):
            return
        with driver.apart(may_share=True) as own:
            line = Line(self._settings, own.transport, waits, holder.what)
            await own.drive(holder.wait_for_turn(line, wait))

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            await self._end(self._taken(), self._taken().release())
        finally:
            self._is_open.release()

    async def _end(self, holder: Holder, release: Flow[None]) -> None:
        """Tell the sidecar, also if the client was closed meanwhile."""
        try:
            if not self._driver.waits.is_closed:
                await self._driver.drive(release)
                return
            with self._driver.apart() as own:
                await own.drive(release)
        except BaseException as error:
            if not isinstance(error, Exception):
                holder.release_in_thread(self._driver.transport)
            raise
