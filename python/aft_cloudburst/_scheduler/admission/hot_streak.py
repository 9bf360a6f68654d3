"""Notices that all calls of a DAG write one hot key. Of two that overlap, one would then run in vain."""

from typing import Collection, FrozenSet

#: So many calls in a row must have written a key of the last conflict.
_CALLS_MIN = 16
#: A call that takes longer must not hold up the others, which may be on other keys.
_GAP_MAX_S = 0.1


class HotStreak:
    """Only progress rests on this object. The store's conflict checks keep the updates exact."""

    def __init__(self) -> None:
        #: The digests that the last conflict has reserved.
        self._hot: FrozenSet[int] = frozenset()
        self._calls = 0
        self._moved_at = 0.0

    @property
    def is_on(self) -> bool:
        """Whether a new call should wait until all earlier ones have announced their commits."""
        return self._calls >= _CALLS_MIN

    def note_conflict(self, reserved: Collection[int]) -> None:
        """Take note of the keys that a conflicted call updates."""
        self._hot = frozenset(reserved)

    def note_start(self, now: float) -> None:
        """Take note that a call has got a slot."""
        self.expire(now)
        self._moved_at = now

    def note_end(self, written: Collection[int], now: float) -> None:
        """Take note of the keys that a call has written."""
        self.expire(now)
        self._calls = 0 if self._hot.isdisjoint(written) else self._calls + 1
        self._moved_at = now

    def expire(self, now: float) -> None:
        """End a streak in which nothing has happened for a moment."""
        if now >= self._moved_at + _GAP_MAX_S:
            self._calls = 0
