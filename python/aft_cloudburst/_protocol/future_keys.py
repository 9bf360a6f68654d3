"""The keys of futures. A key says whether its future has a lifetime, so each writer knows that."""

import os
import re
import uuid
from typing import Any, Optional

#: On Anna, the sidecar takes expired keys with this prefix out of its log.
_PREFIX = "aft-future-"
_KEY = re.compile(_PREFIX + r"([1-9][0-9]{0,11})-")
#: The middle of the UUID of any other future. The sidecar never remembers such a key as missing.
_MARK = "-8af7-"


def new_key(lifetime_s: Optional[float]) -> str:
    """Make the key of a future that expires this long after its call has ended, or never."""
    if lifetime_s:
        return f"{_PREFIX}{max(1, round(lifetime_s * 1000))}-{uuid.uuid4()}"
    digits = os.urandom(14).hex()
    return f"{digits[:8]}-{digits[8:12]}{_MARK}8{digits[12:15]}-{digits[15:27]}"


def may_be_plain(key: str) -> bool:
    """Whether `new_key` has made this key for a future without a lifetime."""
    return len(key) == 36 and key[13:19] == _MARK


def is_generated(key: str) -> bool:
    """Whether `new_key` has made this key."""
    return may_be_plain(key) or key.startswith(_PREFIX)


def add_change(changes: Any, key: str, value: Optional[bytes]) -> None:
    """Add a write to a step. ``None`` deletes. A future gets the lifetime that its key names."""
    if value is None:
        changes.add(key=key, deletes=True)
        return
    change = changes.add(key=key, value=value)
    future = _KEY.match(key)
    if future:
        change.ttl_ms = int(future.group(1))
