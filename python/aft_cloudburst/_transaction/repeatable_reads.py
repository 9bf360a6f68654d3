"""Repeatable reads of plain values, which programs without the adapter overwrite in place.

A token has only the hash of such a value. So a second read fails after each change, and a call would
starve beside a busy writer. After the first such failure, the triggers carry the values themselves.
"""

import time
from typing import Any, Dict, Iterable, Mapping, Tuple

from .._protocol import wire
from .._sidecar.requests import COMMITS_BEGIN

#: A function that reads a key this often may be waiting for a change.
_POLLS_MIN = 20


class PlainValues:
    """The plain values that one function has inherited or read."""

    def __init__(self, inherited: Mapping[str, bytes], timeout_s: float) -> None:
        self.serialized = dict(inherited)
        self._timeout_s = timeout_s
        #: For each key, the number of repeated reads and the time of the first one.
        self._reads: Dict[str, Tuple[int, float]] = {}

    def read(self, keys: Iterable[str]) -> Dict[str, Any]:
        """Give the entries that need no request."""
        kept = [key for key in keys if key in self.serialized and not self._is_polled(key)]
        return {key: wire.Entry.FromString(self.serialized[key]) for key in kept}

    def keep(self, entries: Iterable[Any]) -> None:
        """Keep the plain values among the entries of a get."""
        for entry in entries:
            if entry.HasField("value") and entry.timestamp_ns < COMMITS_BEGIN:
                self.serialized[entry.key] = entry.SerializeToString()

    def _is_polled(self, key: str) -> bool:
        """Count a read. A wait for a change must reach the sidecar, which then ends the try."""
        now = time.monotonic()
        count, since = self._reads.get(key, (0, now))
        self._reads[key] = count + 1, since
        return count >= _POLLS_MIN and now > since + self._timeout_s
