"""An executor's copies of the keys that it has just read.

While the sidecar learns of no version and the session tokens stay the same, the same get would have the
same answer. So one get reads all these keys, and its answer serves the calls of the next moments.
ALGORITHM.md has the argument in "Calls of Cloudburst".
"""

import contextlib
import os
import time
from collections import OrderedDict
from typing import Any, Dict, Iterable, List, Mapping, Optional, Sequence, Set

from .._protocol import wire
from .._protocol.errors import Refused, TemporaryError
from .._protocol.interruptions import suppress_own
from .requests import COMMITS_BEGIN, Sidecar, add_get, add_seal, request_after

#: The bytes of this file change before the sidecar shows a new version to any client.
_NOTE_FILE, _NOTE_BYTES = ".aft.changes", 8
#: The file of a dead sidecar does not change, so copies end after this time.
_KEPT_S = 0.05
#: Copies are made only after this time without a change. Under constant writes, none would be used.
_QUIET_S = 0.01
#: A sidecar that keeps no such file is asked for it this seldom.
_ASKS_EACH_S = 5.0
KEYS_MAX = 32
_UNCOPIED_MAX = 1024
#: Of a larger value, only the version is kept.
_VALUE_BYTES_MAX = 64 << 10
#: Stands for a key of which no version is kept yet.
_UNREAD = wire.Entry()


class Copies:
    """The lock of the running transaction guards this object."""

    def __init__(self, sidecar: Sidecar, ipc_dir: str) -> None:
        self._sidecar = sidecar
        self._path = os.path.join(ipc_dir, _NOTE_FILE)
        self._file: Optional[int] = None
        #: The last ``Entry`` of each key that is worth a copy, in the order of their arrival.
        self._entries: Dict[str, Any] = OrderedDict()
        #: The keys whose last entry could not be copied. No copies serve a call that has read one.
        self._uncopied: Set[str] = set()
        #: The versions of the copies. All come from one get, and `token` has its reads.
        self._versions: Dict[str, int] = {}
        self.token = ""
        #: The note and the tokens at the last get of a function, and since when they are the same.
        self._note = b""
        self._after: Sequence[str] = ()
        self._quiet_since = 0.0
        #: Under constant writes, each call finds a change, and no copy of its keys would be used.
        self._has_just_changed = False
        self._until = 0.0
        self._asks_at = 0.0
        #: The wall clock at the last get. The monotonic one stands still while the machine is suspended.
        self._read_at = 0.0

    def read(
        self, keys: Sequence[str], known: Dict[str, int], after: Sequence[str], read: Mapping[str, int]
    ) -> Optional[Dict[str, Any]]:
        """Give the entries of keys, for a call with these reads. ``None``: ask the sidecar."""
        now, note = time.monotonic(), self._read_note()
        read_at, self._read_at = self._read_at, time.time()
        if self._read_at > read_at + _KEPT_S:
            self._until = 0.0
        self._has_just_changed = note != self._note or after != self._after
        if self._has_just_changed:
            self._note, self._after, self._quiet_since, self._until = note, after, now, 0.0
            return None
        if not (now < self._until and self._serve(keys, known, read)):
            if now < self._quiet_since + _QUIET_S or not self._may_serve(keys, read):
                return None
            self._make(read, now)
            if not self._serve(keys, known, read):
                self._quiet_since = now
                return None
        return {key: self._entries[key] for key in keys}

    def note(self, entries: Iterable[Any]) -> None:
        """Take note of the entries that the sidecar has given to a function."""
        if self._has_just_changed:
            return
        for entry in entries:
            if not is_fixed(entry):
                self._leave_out(entry.key)
            elif entry.key not in self._entries:
                # Most entries never serve a call. So `_make` reads a small value again.
                self._keep(entry.key, _UNREAD if _has_small_value(entry) else _detached(entry))

    def _may_serve(self, keys: Sequence[str], read: Iterable[str]) -> bool:
        return all(key in self._entries for key in keys) and self._uncopied.isdisjoint(read)

    def _leave_out(self, key: str) -> None:
        if len(self._uncopied) >= _UNCOPIED_MAX:
            self._uncopied.clear()
        self._uncopied.add(key)
        self._entries.pop(key, None)
        self._versions.pop(key, None)

    def _read_note(self) -> bytes:
        return b"" if self._file is None else os.pread(self._file, _NOTE_BYTES, 0)

    def _serve(self, keys: Sequence[str], known: Dict[str, int], read: Mapping[str, int]) -> bool:
        """Whether the copies have the earlier reads of a transaction, and all that it needs of keys."""
        for key, version in read.items():
            if self._versions.get(key) != version:
                return False
        for key in keys:
            if key not in self._versions:
                return False
            entry = self._entries[key]
            if not (entry.HasField("value") or entry.timestamp_ns == known.get(key)):
                return False
        return True

    def _make(self, read: Iterable[str], now: float) -> None:
        """Read the keys that functions have read here, and those that the running call has read."""
        # A function's signal handler may interrupt this, before the token fits the versions.
        self._until = 0.0
        self._versions, keys = {}, list(dict.fromkeys([*self._entries, *read]))
        # The note comes first: a change during the get must end the copies.
        self._open()
        self._note = self._read_note()
        if len(keys) > 2 * KEYS_MAX:
            return
        if not self._note:
            self._ask_for_note(now)
            return
        response = self._get(keys)
        if response is None:
            self._entries.clear()
            return
        entries = list(response.results[0].entries)
        for key, entry in zip(keys, entries):
            before = self._entries.pop(key, None)
            if is_fixed(entry):
                is_same = before is not None and before.timestamp_ns == entry.timestamp_ns
                self._versions[key] = entry.timestamp_ns
                self._keep(key, before if is_same else _detached(entry))
            else:
                self._leave_out(key)
        # The token would bind a call to a value that changes without a commit.
        if not all(map(is_fixed, entries)):
            self._versions = {}
        self.token, self._until = response.next_token, now + _KEPT_S

    def _ask_for_note(self, now: float) -> None:
        """Ask for a token: the sidecar makes its file with the first one for an executor."""
        if now >= self._asks_at:
            self._asks_at = now + _ASKS_EACH_S
            self._get([])

    def _get(self, keys: List[str]) -> Any:
        """Return the response, or ``None``. A function meets a failure again if it concerns its keys."""
        request = request_after(self._after)
        request.begin.SetInParent()
        versions = [self._entries[key].timestamp_ns if key in self._entries else 0 for key in keys]
        if keys:
            add_get(request, keys, versions)
        add_seal(request)
        with contextlib.suppress(TemporaryError, Refused):
            response = self._sidecar.ask(request)
            return response if response.next_token else None
        return None

    def _keep(self, key: str, entry: Any) -> None:
        self._uncopied.discard(key)
        self._entries[key] = entry
        if len(self._entries) > KEYS_MAX:
            oldest = next(iter(self._entries))
            del self._entries[oldest]
            self._versions.pop(oldest, None)

    def _open(self) -> None:
        """Open the file again, because each sidecar makes its own."""
        earlier, self._file = self._file, None
        if earlier is not None:
            os.close(earlier)
        with suppress_own(OSError):
            self._file = os.open(self._path, os.O_RDONLY)


def versions_after(
    before: Optional[Mapping[str, int]], entries: Iterable[Any]
) -> Optional[Mapping[str, int]]:
    """Add a get to the versions that a call has read. ``None`` if no copies can stand for them."""
    if before is None:
        return None
    versions = dict(before)
    for entry in entries:
        if not is_fixed(entry):
            return None
        versions[entry.key] = entry.timestamp_ns
    return versions if len(versions) <= KEYS_MAX else None


def _detached(entry: Any) -> Any:
    """Copy an entry. A part of a response would keep the whole response in memory."""
    kept = wire.Entry(timestamp_ns=entry.timestamp_ns, key=entry.key)
    if _has_small_value(entry):
        kept.value = entry.value
    return kept


def _has_small_value(entry: Any) -> bool:
    return bool(entry.HasField("value") and entry.ByteSize() < _VALUE_BYTES_MAX)


def is_fixed(entry: Any) -> bool:
    """Whether only a commit changes an entry, unlike values of other programs or with a lifetime."""
    return bool(entry.timestamp_ns >= COMMITS_BEGIN and not entry.expires_ms)
