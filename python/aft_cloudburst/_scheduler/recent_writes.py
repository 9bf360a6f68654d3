"""Foresees the conflicts of a try that merges sets before its commit, and so must not lose.

Such a try may commit only if no other call has written a key that it updates since it started.
Until its outcome, no other call may commit these keys.
"""

import time
from collections import OrderedDict
from typing import Dict, FrozenSet, Iterable, NamedTuple

from .._protocol.control import Intent

#: The executor of a commit may be dead, so a commit without an outcome counts as made after this time.
_UNDER_WAY_S = 5.0
#: A try that conflicts on a forgotten key loses at the store.
_DIGESTS_MAX = 100_000


class _Commit(NamedTuple):
    written: FrozenSet[int]
    conflict_keys: FrozenSet[int]
    until: float


class RecentWrites:
    """The dispatcher's lock guards this object."""

    def __init__(self) -> None:
        #: By the names of their announcements.
        self._under_way: Dict[bytes, _Commit] = {}
        #: When each digest was last written, oldest first.
        self._written_at: Dict[int, float] = OrderedDict()

    def admit(self, name: bytes, intent: Intent, started_at: float) -> bool:
        """Whether an announced commit may go on. If so, it is under way until `end`."""
        now = time.monotonic()
        for other_name, other in list(self._under_way.items()):
            if other.until <= now:
                self.end(other_name, has_committed=True)
            elif other.written.intersection(intent.conflict_keys) or other.conflict_keys.intersection(
                intent.written
            ):
                return False
        times = (self._written_at.get(digest, 0.0) for digest in intent.conflict_keys)
        if any(written_at > started_at for written_at in times):
            return False
        self._under_way[name] = _Commit(
            frozenset(intent.written), frozenset(intent.conflict_keys), now + _UNDER_WAY_S
        )
        return True

    def end(self, name: bytes, has_committed: bool) -> None:
        """Take note of the outcome of an announced commit."""
        commit = self._under_way.pop(name, None)
        if commit is not None and has_committed:
            self.note(commit.written)

    def note(self, written: Iterable[int]) -> None:
        """Take note of writes that each try will read which starts from now on."""
        now = time.monotonic()
        for digest in written:
            self._written_at.pop(digest, None)
            self._written_at[digest] = now
        while len(self._written_at) > _DIGESTS_MAX:
            del self._written_at[next(iter(self._written_at))]
