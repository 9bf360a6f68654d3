"""Lets the calls that have lost a conflict take turns, so that none starves.

A loser reserves the keys that it has written. Losers with a common key run one at a time, oldest first.
Meanwhile no younger call may commit such a key: it becomes a loser, too. Calls on other keys go on.
Reservations only decide who wins. The store's guards keep the updates exact.
"""

import time
from typing import Dict, Iterable, List, Set, Tuple

from .tries import Try


class HotKeys:
    """The dispatcher's lock guards this object."""

    def __init__(self, turn_s: float) -> None:
        #: A hung function keeps its keys for this long.
        self._turn_s = turn_s
        self._waiting: List[Try] = []
        #: The running losers by the names of their tries, each with the end of its turn.
        self._turns: Dict[str, Tuple[Try, float]] = {}
        #: The running loser of each reserved digest.
        self._holders: Dict[int, Try] = {}
        self._has_changed = False

    def add(self, loser: Try) -> None:
        """Let a try wait until `due` returns it."""
        self._waiting.append(loser)
        self._has_changed = True

    def release(self, try_name: str) -> None:
        """Free the keys of a try that has ended, or that waits for another call."""
        if try_name in self._turns:
            holder, _ = self._turns.pop(try_name)
            for digest in holder.context.hot_keys:
                del self._holders[digest]
            self._has_changed = True

    def release_on(self, location: str) -> None:
        """Free the keys of all tries that need an executor. Its function may wait for their writer."""
        for try_name, (holder, _) in list(self._turns.items()):
            if location in holder.locations.values():
                self.release(try_name)

    def must_yield(self, written: Iterable[int], first_conflict_at: float) -> bool:
        """Whether a commit would make an older loser lose again. The time is 0 before a first loss."""
        rank = first_conflict_at or float("inf")
        holders = (self._holders[digest] for digest in written if digest in self._holders)
        return any(holder.context.first_conflict_at < rank for holder in holders)

    def due(self) -> List[Try]:
        """Take the losers whose turn has come."""
        if not (self._turns or self._waiting):
            return []
        now = time.monotonic()
        for try_name in [name for name, (_, until) in self._turns.items() if until <= now]:
            self.release(try_name)
        if not self._has_changed:
            return []
        self._has_changed = False
        line = sorted(self._waiting, key=lambda loser: loser.context.first_conflict_at)
        self._waiting = []
        wanted: Set[int] = set(self._holders)
        due = []
        for loser in line:
            if loser.is_abandoned:
                continue
            if wanted.isdisjoint(loser.context.hot_keys):
                self._turns[loser.context.try_name] = loser, now + self._turn_s
                self._holders.update(dict.fromkeys(loser.context.hot_keys, loser))
                due.append(loser)
            else:
                self._waiting.append(loser)
            # A loser that waits for two keys would starve if younger ones took them in turns.
            wanted.update(loser.context.hot_keys)
        return due
