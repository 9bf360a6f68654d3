"""Serves a function's repeated gets of a key without a request.

Within an attempt, the sidecar gives the same committed version until the function puts the key.
"""

import time
from typing import Any, Dict, Sequence

from .._sidecar.read_cache import KEYS_MAX, is_fixed

#: A function that polls a key must still learn from the sidecar that its transaction has expired.
_KEPT_S = 0.05
_RESPONSE_BYTES_MAX = 64 << 10


class RecentReads:
    """The lock of the transaction guards this object."""

    def __init__(self) -> None:
        self._entries: Dict[str, Any] = {}
        self._until = 0.0

    def read(self, keys: Sequence[str]) -> Dict[str, Any]:
        """Give the entries of the keys, if all are here. Otherwise a request is needed anyway."""
        if keys[0] not in self._entries or time.monotonic() >= self._until:
            return {}
        found = {key: self._entries.get(key) for key in keys}
        return found if all(one is not None and _may_serve(one) for one in found.values()) else {}

    def keep(self, entries: Dict[str, Any], response_bytes: int) -> None:
        """Take the entries of a get. Each one keeps the whole response in memory."""
        if len(entries) > KEYS_MAX or response_bytes > _RESPONSE_BYTES_MAX:
            return
        now = time.monotonic()
        if now >= self._until or len(self._entries) >= KEYS_MAX:
            self._entries, self._until = {}, now + _KEPT_S
        self._entries.update(entries)

    def forget(self, key: str) -> None:
        """Take note of a put."""
        self._entries.pop(key, None)

    def clear(self) -> None:
        """Take note that the next gets belong to another attempt."""
        self._entries = {}


def _may_serve(entry: Any) -> bool:
    # An entry of a version that the executor knows has no value.
    return bool(entry.HasField("value") and is_fixed(entry))
