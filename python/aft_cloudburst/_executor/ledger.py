"""What has become of the functions of the latest tries. An executor and its committer share this memory.

Either process can so answer a scheduler while the other one is paused, has crashed, or runs a function
that holds Python's global lock. The table has a fixed size, and forgets its oldest entries.
"""

import fcntl
import hashlib
import mmap
import os
import struct
import tempfile
import threading
import time
import uuid
import weakref
from typing import Callable, Iterable, List, Tuple

from .._protocol.roll_call import (
    ANSWERING,
    DONE,
    DROP,
    HELD,
    HOLD,
    NOT_BEGUN,
    OPEN,
    PASSED,
    RESUME,
    RUNNING,
    WITHDRAW,
    WITHDRAWN,
    Order,
    Sighting,
)

_MEMORY = "/dev/shm"
_BUCKETS, _WAYS = 8192, 8
_TIME = struct.Struct("d")
_TIMES = struct.Struct(f"{_WAYS}d")
#: The header has two times and two flags.
_BUSY_SINCE, _UNREADY_AT, _IS_SERVING, _IS_LEAVING, _HEADER_BYTES = 0, 8, 16, 17, 24
#: A bucket has the time up to which it has forgotten entries, when each entry was last used, and then
#: the entries.
_HORIZON, _USED_AT, _ENTRIES = 0, 8, 8 + _TIMES.size
#: An entry has its key, the bucket's horizon at its creation, the start or the length of the run, and
#: four flags. Each flag is a byte of its own, so that setting one needs no lock.
_ENTRY = struct.Struct("16sddBBB?4x")
_KEY_BYTES, _TOOK, _PROGRESS, _GATE, _OUTCOME, _SIDE_EFFECTS = 16, 24, 32, 33, 34, 35
_BUCKET_BYTES = _ENTRIES + _WAYS * _ENTRY.size
#: The entries of running and withdrawn functions count as younger by this much, so that they stay.
_PREFERRED_S = 3600.0
#: The gates that each action can change, and what it makes of them.
_CHANGES = {
    HOLD: ((OPEN,), HELD),
    RESUME: ((HELD,), OPEN),
    WITHDRAW: ((OPEN, HELD), WITHDRAWN),
    DROP: ((OPEN, HELD, PASSED), WITHDRAWN),
}
#: The name of the last sink among the functions of a try.
SINK = ""


class _ProcessLock:
    """Excludes threads and processes. The kernel releases it when its holder dies."""

    def __init__(self) -> None:
        # A container may have a read-only file system, but `multiprocessing` needs this folder, too.
        with tempfile.TemporaryFile(dir=_MEMORY if os.access(_MEMORY, os.W_OK) else None) as file:
            self._file = os.dup(file.fileno())
        weakref.finalize(self, os.close, self._file).atexit = False
        self._threads = threading.Lock()

    def acquire(self, waits: bool = True) -> bool:
        if not self._threads.acquire(waits):
            return False
        try:
            fcntl.lockf(self._file, fcntl.LOCK_EX if waits else fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BaseException as error:
            self._threads.release()
            if waits or not isinstance(error, (BlockingIOError, PermissionError)):
                raise
            return False
        return True

    def release(self) -> None:
        fcntl.lockf(self._file, fcntl.LOCK_UN)
        self._threads.release()


class Ledger:
    """Is made before the committer is forked. The last sink of a try has the name `SINK` here."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        #: Tells this executor from earlier and later ones at its address.
        self.incarnation = uuid.uuid4().hex[:12]
        self._memory = mmap.mmap(-1, _HEADER_BYTES + _BUCKETS * _BUCKET_BYTES)
        self._lock = _ProcessLock()

    def note_serving(self) -> None:
        """Take note that the executor has its ports."""
        self._memory[_IS_SERVING] = True

    @property
    def is_serving(self) -> bool:
        return bool(self._memory[_IS_SERVING])

    def note_leaving(self) -> None:
        """Take note that the executor exits in order."""
        self._memory[_IS_LEAVING] = True

    @property
    def is_leaving(self) -> bool:
        return bool(self._memory[_IS_LEAVING])

    def note_busy(self, is_busy: bool) -> None:
        """Take note that the main loop begins a piece of work, or waits for one."""
        _TIME.pack_into(self._memory, _BUSY_SINCE, self._clock() if is_busy else 0.0)

    @property
    def busy_s(self) -> float:
        """For how long the main loop has been doing one piece of work."""
        since = self._time_at(_BUSY_SINCE)
        return self._clock() - since if since else 0.0

    def note_unready(self) -> None:
        """Take note that the sidecar cannot serve calls now."""
        _TIME.pack_into(self._memory, _UNREADY_AT, self._clock())

    @property
    def unready_at(self) -> float:
        """When the sidecar was last found unable to serve calls."""
        return self._time_at(_UNREADY_AT)

    def begin(self, try_name: str, function: str) -> bool:
        """Take note that a function begins. ``False``: its scheduler has taken the try away."""
        now = self._clock()
        self._lock.acquire()
        try:
            entry, used_at = self._use(try_name, function, now)
            if self._memory[entry + _GATE] in (HELD, WITHDRAWN):
                return False
            self._memory[entry + _PROGRESS] = RUNNING
            _TIME.pack_into(self._memory, entry + _TOOK, now)
            _TIME.pack_into(self._memory, used_at, now + _PREFERRED_S)
            _TIME.pack_into(self._memory, _BUSY_SINCE, now)
            return True
        finally:
            self._lock.release()

    def end(self, try_name: str, function: str, is_done: bool, has_side_effects: bool) -> None:
        """Take note that a run has ended. Unless the function is done, it will run again."""
        entry, used_at = self._find(_key_of(try_name, function))
        if not entry:
            return
        memory = self._memory
        memory[entry + _SIDE_EFFECTS] |= has_side_effects
        if memory[entry + _PROGRESS] == RUNNING:
            now = self._clock()
            _TIME.pack_into(memory, entry + _TOOK, now - self._time_at(entry + _TOOK))
            if memory[entry + _GATE] != WITHDRAWN:
                _TIME.pack_into(memory, used_at, now)
        memory[entry + _PROGRESS] = DONE if is_done else NOT_BEGUN

    def pass_gate(self, try_name: str, is_answering: bool = False) -> bool:
        """Whether a sink may end its call. After ``True``, no scheduler can withdraw the try.

        ``is_answering``: its message follows at once, which a scheduler that drops the try must see.
        """
        self._lock.acquire()
        try:
            entry, _ = self._use(try_name, SINK, self._clock())
            if self._memory[entry + _GATE] in (HELD, WITHDRAWN):
                return False
            self._memory[entry + _GATE] = PASSED
            if is_answering:
                self._memory[entry + _OUTCOME] = ANSWERING
            return True
        finally:
            self._lock.release()

    def note_outcome(self, try_name: str, outcome: int) -> None:
        """Take note of how a sink has ended."""
        entry, _ = self._find(_key_of(try_name, SINK))
        if entry:
            self._memory[entry + _OUTCOME] = outcome

    def is_withdrawn(self, try_name: str, function: str = SINK) -> bool:
        """Whether the scheduler has taken a try away permanently."""
        entry, _ = self._find(_key_of(try_name, function))
        return bool(entry) and self._memory[entry + _GATE] == WITHDRAWN

    def is_done(self, try_name: str, function: str) -> bool:
        """Whether a function has handed its try on."""
        entry, _ = self._find(_key_of(try_name, function))
        return bool(entry) and self._memory[entry + _PROGRESS] == DONE

    def carry_out(self, orders: Iterable[Order]) -> List[Sighting]:
        """Obey a scheduler. Raises ``BlockingIOError`` while another thread or process has the lock."""
        if not self._lock.acquire(waits=False):
            raise BlockingIOError
        try:
            now = self._clock()
            return [self._obey(order, now) for order in orders]
        finally:
            self._lock.release()

    def _obey(self, order: Order, now: float) -> Sighting:
        # Each question renews the entry, so a try that waits for long is not forgotten.
        entry, used_at = self._use(order.try_name, SINK if order.is_sink else order.function, now)
        _, horizon, took, progress, gate, outcome, has_side_effects = _ENTRY.unpack_from(
            self._memory, entry
        )
        changeable, changed = _CHANGES.get(order.action, ((), OPEN))
        if gate in changeable and (order.action != HOLD or progress == NOT_BEGUN):
            gate = self._memory[entry + _GATE] = changed
        if gate == WITHDRAWN:
            _TIME.pack_into(self._memory, used_at, now + _PREFERRED_S)
        took_s = now - took if progress == RUNNING else took
        known_s = now - horizon if horizon else float("inf")
        return Sighting(progress, gate, outcome, has_side_effects, took_s, known_s)

    def _use(self, try_name: str, function: str, now: float) -> Tuple[int, int]:
        """Under the lock: find or make an entry. Gives its offset, and that of its time of use."""
        key = _key_of(try_name, function)
        entry, used_at = self._find(key)
        if not entry:
            entry, used_at = self._replace_oldest(key, now)
        _TIME.pack_into(self._memory, used_at, max(now, self._time_at(used_at)))
        return entry, used_at

    def _find(self, key: bytes) -> Tuple[int, int]:
        bucket = _bucket_of(key)
        entry = self._memory.find(key, bucket + _ENTRIES, bucket + _BUCKET_BYTES)
        if entry < 0:
            return 0, 0
        return entry, bucket + _USED_AT + (entry - bucket - _ENTRIES) // _ENTRY.size * _TIME.size

    def _replace_oldest(self, key: bytes, now: float) -> Tuple[int, int]:
        bucket = _bucket_of(key)
        times = _TIMES.unpack_from(self._memory, bucket + _USED_AT)
        way = times.index(min(times))
        entry, used_at = bucket + _ENTRIES + way * _ENTRY.size, bucket + _USED_AT + way * _TIME.size
        # The new entry may stand for one that was forgotten earlier, but not for the one it replaces.
        horizon = self._time_at(bucket + _HORIZON)
        _TIME.pack_into(self._memory, bucket + _HORIZON, max(horizon, min(times[way], now)))
        _ENTRY.pack_into(self._memory, entry, key, horizon, 0.0, 0, 0, 0, False)
        _TIME.pack_into(self._memory, used_at, now)
        return entry, used_at

    def _time_at(self, offset: int) -> float:
        time_s: float = _TIME.unpack_from(self._memory, offset)[0]
        return time_s


def _key_of(try_name: str, function: str) -> bytes:
    return hashlib.blake2b(f"{try_name} {function}".encode(), digest_size=_KEY_BYTES).digest()


def _bucket_of(key: bytes) -> int:
    return _HEADER_BYTES + (key[0] << 8 | key[1]) % _BUCKETS * _BUCKET_BYTES
