"""Chooses what carries the requests of a blocking client."""

from __future__ import annotations

from aft._driver import Exchange
from aft._network.pool import NetworkPool
from aft._network.target import Credentials, File, Remote, target_of
from aft._pool import Pool


def exchange_for(where: File | None, credentials: Credentials | None) -> Exchange:
    """Make the pool for a directory or a URL."""
    target = target_of(where, credentials)
    return NetworkPool(target) if isinstance(target, Remote) else Pool(target)
