"""Foresees the conflicts of a try that merges sets before its commit, and so must not lose.

Such a try may commit only if no other call has written a key that it updates since it started.
Until its outcome, no other call may commit these keys.
"""

from collections import OrderedDict
from typing import Callable, Dict, FrozenSet, Iterable, NamedTuple, Optional

from .._protocol.control import Conflict, Intent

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

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        #: By the names of their announcements.
        self._under_way: Dict[bytes, _Commit] = {}
        #: When each digest was last written, oldest first.
        self._written_at: Dict[int, float] = OrderedDict()

    def admit(self, name: bytes, intent: Intent, started_at: float) -> Optional[Conflict]:
        """Give the conflict of an announced commit. Without one, it is under way until `end`."""
        now = self._clock()
        commit = _Commit(frozenset(intent.written), frozenset(intent.conflict_keys), now + _UNDER_WAY_S)
        for other_name, other in list(self._under_way.items()):
            if other.until <= now:
                self.end(other_name, has_committed=True)
                continue
            common = (other.written & commit.conflict_keys) | (other.conflict_keys & commit.written)
            if common:
                return Conflict(sorted(common))
        outdated = [one for one in intent.conflict_keys if self._written_at.get(one, 0.0) > started_at]
        if outdated:
            return Conflict(outdated)
        self._under_way[name] = commit
        return None

    def end(self, name: bytes, has_committed: bool) -> None:
        """Take note of the outcome of an announced commit."""
        commit = self._under_way.pop(name, None)
        if commit is not None and has_committed:
            self.note(commit.written)

    def note(self, written: Iterable[int]) -> None:
        """Take note of writes that each try will read which starts from now on."""
        now = self._clock()
        for digest in written:
            self._written_at.pop(digest, None)
            self._written_at[digest] = now
        while len(self._written_at) > _DIGESTS_MAX:
            del self._written_at[next(iter(self._written_at))]
