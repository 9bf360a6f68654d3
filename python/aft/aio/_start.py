"""`aft.aio.start`: an asyncio client with a sidecar of its own."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterable

from aft._child import Child
from aft._flows.base.settings import settings_for
from aft._start import transport_to
from aft.aio._client import AsyncClient
from aft.aio._transports import AsyncDriver
from aft.codecs import Codec, V
from aft.policy import DEADLINE_S, RESTART_DEADLINE_S, Isolation, Nested, Retry


async def start(
    url: str | os.PathLike[str] | Callable[[], str],
    *,
    program: str | os.PathLike[str] | None = None,
    flags: Iterable[str] = (),
    deadline: float = DEADLINE_S,
    commit_deadline: float | None = None,
    restart_deadline: float = RESTART_DEADLINE_S,
    isolation: Isolation | None = None,
    codec: Codec[V] | None = None,
    nested: Nested = "join",
    on_retry: Callable[[Retry], object] | None = None,
    fresh: bool = False,
) -> AsyncClient[V]:
    """Do what `aft.start` does, and give an asyncio client. Any event loop may use that client."""
    settings = settings_for(
        deadline, commit_deadline, isolation, codec, nested, on_retry, restart_deadline, fresh
    )
    child = Child(url, program, flags)
    # A function for the address may ask a server.
    await asyncio.to_thread(child.launch)
    transport = await asyncio.to_thread(transport_to, child, settings)
    return AsyncClient._with_driver(AsyncDriver(transport), settings)
