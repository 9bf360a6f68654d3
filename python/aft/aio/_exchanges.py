"""Chooses what carries the requests of an asyncio client."""

from __future__ import annotations

from aft._network.target import Credentials, File, Remote, target_of
from aft.aio._driver import AsyncExchange
from aft.aio._pool import AsyncPool


def exchange_for(where: File | None, credentials: Credentials | None) -> AsyncExchange:
    """Make the pool for a directory or a URL."""
    target = target_of(where, credentials)
    if not isinstance(target, Remote):
        return AsyncPool(target)
    # Most programs use local sockets, and should not wait for this import.
    from aft.aio._network_pool import AsyncNetworkPool

    return AsyncNetworkPool(target)
