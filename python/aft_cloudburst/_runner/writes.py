"""The writes that the sidecar has not got."""

from typing import Any, Dict, Optional, Set

#: The stored bytes of each key, or ``None`` to delete it.
Changes = Dict[str, Optional[bytes]]

#: When more than this waits, it goes to the sidecar before the function continues.
_BYTES_MAX = 1 << 20
_KEYS_MAX = 1000


class Writes:
    """The sidecar applies the changes first, and then adds the members."""

    __slots__ = ("_bytes", "changes", "members")

    def __init__(self) -> None:
        self.changes: Changes = {}
        self.members: Dict[str, Set[bytes]] = {}
        self._bytes = 0

    @property
    def is_full(self) -> bool:
        """Whether it is time to send these writes."""
        return self._bytes > _BYTES_MAX or len(self.changes) + len(self.members) > _KEYS_MAX

    def change(self, changes: Changes) -> None:
        """Take all of these changes, or none if this is interrupted early."""
        size = 0
        for key, value in changes.items():
            # This also refuses a key with a surrogate now, and not when the report is made.
            size += len(key.encode()) + len(value or b"")
            if key in self.changes:
                size -= len(key.encode()) + len(self.changes[key] or b"")
        self.changes.update(changes)
        self._bytes += size
        # A put or a deletion replaces the set, with the members that came before it.
        if self.members:
            for key in changes:
                self._bytes -= sum(map(len, self.members.pop(key, ())))

    def add(self, key: str, members: Set[bytes]) -> None:
        """Take members of a set. Without any, this still creates the set."""
        key_bytes = len(key.encode())
        if key not in self.members:
            self.members[key] = set()
            self._bytes += key_bytes
        new = members - self.members[key]
        self.members[key].update(new)
        self._bytes += sum(map(len, new))

    def fill(self, message: Any) -> None:
        """Copy the writes into an ``Access`` or a ``Report``."""
        for key, value in self.changes.items():
            if value is None:
                message.changes.add(key=key, deletes=True)
            else:
                message.changes.add(key=key, value=value)
        for key, members in self.members.items():
            message.merges.add(key=key, members=members)
