"""Chooses what carries the requests of a blocking client."""

from __future__ import annotations

from aft._driver import Exchange
from aft._network.target import Credentials, File, Remote, target_of
from aft._pool import Pool


def exchange_for(where: File | None, credentials: Credentials | None) -> Exchange:
    """Make the pool for a directory or a URL."""
    target = target_of(where, credentials)
    if not isinstance(target, Remote):
        return Pool(target)
    # Most programs use local sockets, and should not wait for this import.
    from aft._network.pool import NetworkPool

    return NetworkPool(target)
