"""Keeps the bytes of large references, so that the sidecar sends each version only once.

Each call decodes them anew, and so sees nothing that another call has changed in its object.
"""

import time
from collections import OrderedDict
from typing import Any, Dict, List, NamedTuple, Optional, Union

from .._code import values
from .._protocol.stored import Stored, Unpacked
from .store import stored_in
from .task_store import TaskStore

_KEPT_BYTES_MIN = 1 << 20
_BYTES_MAX = 512 << 20
#: A lower version is the timestamp of a program that has written to Anna directly.
_COMMITS_BEGIN = 10**18
#: Such a program can write two values with one timestamp. So its value is read again after this time,
#: and then whenever its age has doubled.
_FOREIGN_KEPT_S = 2.0


class _Kept(NamedTuple):
    version: int
    data: Union[bytes, Unpacked]
    size: int
    #: When this version was first read, and until when it names these bytes.
    since: float
    until: float


class LargeValues:
    """The large references of one process."""

    def __init__(self) -> None:
        #: In the order of their last use.
        self._kept: "OrderedDict[str, _Kept]" = OrderedDict()
        self._bytes = 0

    def read(self, store: TaskStore, keys: List[str]) -> Dict[str, Stored]:
        """Read references in a task's transaction."""
        now = time.monotonic()
        known = {key: self._kept[key] for key in keys if key in self._kept}
        versions = {key: kept.version for key, kept in known.items() if now < kept.until}
        found: Dict[str, Stored] = {}
        for key, entry in store.read_entries(keys, versions).items():
            self._drop(key)
            if versions.get(key) == entry.timestamp_ns and not entry.HasField("value"):
                found[key] = 0, known[key].data
                self._keep(key, known[key])
                continue
            stored = found[key] = stored_in(entry)
            if stored is not None and _is_worth_keeping(entry, stored[1]):
                kept = _renewed(known.get(key), entry.timestamp_ns, stored[1], now)
                found[key] = 0, kept.data
                self._keep(key, kept)
        return found

    def _keep(self, key: str, kept: _Kept) -> None:
        self._kept[key] = kept
        self._bytes += kept.size
        while self._kept and self._bytes > _BYTES_MAX:
            self._drop(next(iter(self._kept)))

    def _drop(self, key: str) -> None:
        if key in self._kept:
            self._bytes -= self._kept.pop(key).size


def _is_worth_keeping(entry: Any, data: bytes) -> bool:
    # A set grows without a new version.
    return len(data) >= _KEPT_BYTES_MIN and entry.timestamp_ns != 0 and not entry.lattice


def _renewed(before: Optional[_Kept], version: int, data: bytes, now: float) -> _Kept:
    since = before.since if before is not None and before.version == version else now
    kept_s = max(_FOREIGN_KEPT_S, now - since) if version < _COMMITS_BEGIN else float("inf")
    return _Kept(version, values.unpacked(data), len(data), since, now + kept_s)
