"""The keys that one function has used, for a plan that runs its functions serially."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from aft._flows.attempts.precedence import Use
from aft._moved import pickled_in


@pickled_in("aft._flows.key_uses")
@dataclass
class KeyUses:
    """The keys that a function has read, replaced, and added to."""

    read: set[str] = field(default_factory=set)
    put: set[str] = field(default_factory=set)
    added: set[str] = field(default_factory=set)
    scanned: set[tuple[str, str, str]] = field(default_factory=set)
    """The prefix, ``start_after`` and ``end_before`` of each scan."""

    def note(self, keys: Iterable[str], kind: Use) -> None:
        """Note a use of keys."""
        if kind is Use.READ:
            # A function learns nothing from its own put.
            self.read.update(key for key in keys if key not in self.put)
        else:
            (self.added if kind is Use.ADD else self.put).update(keys)


def is_in_range(prefix: str, after: str, before: str, key: str) -> bool:
    """Whether a scan covers a key. An empty ``before`` is no bound."""
    return key.startswith(prefix) and key > after and (not before or key < before)
