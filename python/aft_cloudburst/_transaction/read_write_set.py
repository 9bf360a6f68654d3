"""The keys that a try has read and written, as digests. The schedulers judge conflicts by them."""

from typing import Dict, FrozenSet, List, Sequence, Set

from .._protocol.try_summary import UNKNOWN_KEYS, TrySummary, digest_of

#: A conflicted call reserves at most this many keys for each function.
_DIGESTS_MAX = 10_000
#: Among the reads of a try, this says that it has read too many keys to list them.
_ANY_KEY = -2
#: A try keeps the names of this many written keys, and of as many further keys that it updates.
_NAMES_MAX = 32


class ReadWriteSet:
    """The lock of the transaction guards this object."""

    def __init__(self, before: TrySummary, keeps_names: bool) -> None:
        self._before = before
        self._read: Set[int] = set()
        self._written: Set[int] = set()
        self._keeps_names = keeps_names
        self.names: Dict[int, str] = dict(before.names)

    @property
    def read(self) -> FrozenSet[int]:
        """The reads of this function and of those before it."""
        return self._before.read | self._read

    @property
    def written(self) -> FrozenSet[int]:
        """The writes of this function and of those before it."""
        return self._before.written | self._written

    def note_reads(self, keys: Sequence[str]) -> None:
        has_room = len(self._read) + len(keys) <= _DIGESTS_MAX
        self._read.update(map(digest_of, keys) if has_room else [UNKNOWN_KEYS, _ANY_KEY])

    def note_write(self, key: str) -> None:
        digest = digest_of(key) if len(self._written) < _DIGESTS_MAX else UNKNOWN_KEYS
        self._written.add(digest)
        self._name(digest, key)

    def note_update(self, digest: int, key: str = "") -> None:
        self._read.add(digest)
        self._written.add(digest)
        self._name(digest, key)

    def _name(self, digest: int, key: str) -> None:
        if self._keeps_names and digest != UNKNOWN_KEYS:
            is_update = digest in self._read or digest in self._before.read
            if len(self.names) < _NAMES_MAX * (2 if is_update else 1):
                self.names[digest] = key

    def has_read(self, key: str) -> bool:
        digests = {digest_of(key), _ANY_KEY}
        return bool(digests & self._read or digests & self._before.read)

    def unwritten(self, keys: Sequence[str]) -> List[str]:
        """List the keys that the call has certainly not put."""
        if self._has_written(UNKNOWN_KEYS):
            return []
        return [key for key in keys if not self._has_written(digest_of(key))]

    def _has_written(self, digest: int) -> bool:
        # Each get asks this, so it must not unite the two sets.
        return digest in self._written or digest in self._before.written
