"""The lifetime of a future. It is a part of the future's key, so each writer knows it."""

import re
import uuid
from typing import Any

#: On Anna, the sidecar takes expired keys with this prefix out of its log.
_PREFIX = "aft-future-"
_KEY = re.compile(_PREFIX + r"([1-9][0-9]{0,11})-")


def new_key(lifetime_s: float) -> str:
    """Make the key of a future that expires this long after its call has ended."""
    return f"{_PREFIX}{max(1, round(lifetime_s * 1000))}-{uuid.uuid4()}"


def add_change(changes: Any, key: str, value: bytes) -> None:
    """Add a write to a step. A future gets the lifetime that its key names."""
    change = changes.add(key=key, value=value)
    future = _KEY.match(key)
    if future:
        change.ttl_ms = int(future.group(1))
