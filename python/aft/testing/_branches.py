"""Finds updates that parallel functions on one node lose to each other."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from aft.testing._cluster import View, Write
from aft.testing._versions import Range


@dataclass
class BranchReads:
    """What one branch of an attempt has read, each with the attempt's writes at that time."""

    keys: dict[str, Write | None] = field(default_factory=dict)
    ranges: list[tuple[Range, dict[str, Write]]] = field(default_factory=list)

    def note_read(self, view: View, keys: Iterable[str]) -> None:
        """Note a get. Only the first read of a key counts: a later write may still rest on it."""
        for key in keys:
            if not self._has_read(key):
                self.keys[key] = view.writes.get(key)

    def note_listed(self, view: View, listed: Range) -> None:
        """Note a scan."""
        self.ranges.append((listed, dict(view.writes)))

    def note_write(self, view: View, key: str, write: Write) -> None:
        """Note a put, before the view has the write."""
        if self._has_read(key):
            if view.writes.get(key) != self.keys[key]:
                view.lost_updates.add(key)
            self.keys[key] = write

    def _has_read(self, key: str) -> bool:
        """Whether the branch has read or listed a key. If so, ``keys`` has the key afterwards."""
        for listed, writes in self.ranges:
            if key in listed:
                self.keys.setdefault(key, writes.get(key))
        return key in self.keys
