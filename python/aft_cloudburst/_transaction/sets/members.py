"""The members that a try puts into sets.

Anna merges sets outside of transactions, and never removes a member. So a try that may lose a conflict
buffers its members until the schedulers let it commit. It merges them before that commit, so that a
commit never lacks them.
"""

import hashlib
import sys
from typing import Any, Dict, Iterable, List, Set

from ..._protocol import wire
from ..._protocol.errors import Refused
from ..._protocol.try_summary import MemberDigest
from ..._sidecar.requests import Sidecar, has_value
from .sets import Scope


class Members:
    """The lock of the transaction guards this object."""

    def __init__(self, scope: Scope) -> None:
        self._scope = scope
        self.buffered: Dict[str, Set[bytes]] = {}
        for key, member in scope.before.buffered_members:
            self.buffered.setdefault(key, set()).add(member)
        self.merged = set(scope.before.merged_members)
        #: The sets that this function has seen grow after their merge, and so has waited for.
        self.polled: Set[str] = set()
        #: This function's first ``Entry`` of each key that is a set, or may become one.
        self._first_reads: Dict[str, Any] = {}

    def buffer(self, key: str, members: Set[bytes]) -> bool:
        """Keep members for the merge. Returns whether one of them is new to this try."""
        buffered = self.buffered.setdefault(key, set())
        is_new = not digests_of(key, members - buffered) <= self.merged
        buffered.update(members)
        if is_new:
            self.polled.discard(key)
        return is_new

    def note_get(self, entries: Dict[str, Any]) -> List[str]:
        """Note a get of sets. Returns the merged ones in which a member of another call has appeared."""
        for key, entry in entries.items():
            # A part of a response would keep the whole response in memory.
            self._first_reads.setdefault(key, wire.Entry(lattice=entry.lattice, value=entry.value))
        merged = {key for key, _ in self.merged} & entries.keys() & self._first_reads.keys()
        return [key for key in merged if self._has_grown(key, entries[key])]

    def new_among(self, key: str, members: Set[bytes]) -> Set[MemberDigest]:
        """Leave out the members that this function has read, and only puts back."""
        return digests_of(key, members - members_in(self._first_reads.get(key) or wire.Entry()))

    def _has_grown(self, key: str, entry: Any) -> bool:
        appeared = members_in(entry) - members_in(self._first_reads[key])
        return bool(self._not_put(digests_of(key, appeared)))

    def merge(self) -> None:
        """Give all buffered members to the store."""
        for key, members in list(self.buffered.items()):
            # A merge without an answer may take effect, too.
            digests = digests_of(key, members)
            self.merged.update(digests)
            self._scope.link.tell_merge(self._scope.context.ids.try_name, digests)
            merge_members(self._scope.sidecar, key, members)
            del self.buffered[key]

    def added_to(self, key: str, stored: Any) -> Any:
        """Add the buffered members to the ``Entry`` that the store has for a key."""
        message, lattice_type = _set_of(self.buffered[key]).serialize()
        if has_value(stored) and stored.lattice != lattice_type:
            return stored
        # Protobuf reads two messages in a row as one with the members of both.
        value = stored.value + message.SerializeToString()
        return wire.Entry(key=key, lattice=lattice_type, value=value)

    def require(self, orphaned: Iterable[MemberDigest]) -> None:
        """Raise ``Refused`` unless this try has put all the members that failed tries have left."""
        for key, _ in self._not_put(orphaned):
            raise _orphaned_in(key, "has not put it")

    def check_read(self, entries: Dict[str, Any], orphaned: Iterable[MemberDigest]) -> None:
        """Raise ``Refused`` if this try would take the member of a lost one for that of another call."""
        orphaned = self._not_put(orphaned)
        for key in entries.keys() & {key for key, _ in orphaned}:
            if not orphaned.isdisjoint(digests_of(key, members_in(entries[key]))):
                raise _orphaned_in(key, "reads it before its own put")

    def _not_put(self, digests: Iterable[MemberDigest]) -> Set[MemberDigest]:
        own = self.merged.union(*(digests_of(key, members) for key, members in self.buffered.items()))
        # JSON has made lists of the pairs.
        return {(key, digest) for key, digest in digests} - own


def _orphaned_in(key: str, fault: str) -> Refused:
    return Refused(
        f"a failed try has sent a member to the set {key!r}, and the next try {fault}. "
        "The member stays, and the transaction has no effect; "
        "keep such members in a list or a frozenset, which belongs to the transaction"
    )


def members_in(entry: Any) -> Set[bytes]:
    """Give the members of an ``Entry``. Any other value than a set has none."""
    message, lattice_type = _set_of(set()).serialize()
    return set(message.FromString(entry.value).values) if entry.lattice == lattice_type else set()


def entry_of(key: str, members: Set[bytes]) -> Any:
    """Make the ``Entry`` of a set. Anna shows an empty set as missing."""
    if not members:
        return wire.Entry(key=key)
    message, lattice_type = _set_of(members).serialize()
    return wire.Entry(key=key, lattice=lattice_type, value=message.SerializeToString())


def merge_lattice(sidecar: Sidecar, key: str, lattice: Any) -> None:
    """Let the store merge a lattice at once."""
    message, lattice_type = lattice.serialize()
    sidecar.merge(key, lattice_type, message.SerializeToString())


def merge_members(sidecar: Sidecar, key: str, members: Set[bytes]) -> None:
    """Add members to a set in the store."""
    merge_lattice(sidecar, key, _set_of(members))


def _set_of(members: Set[bytes]) -> Any:
    return sys.modules["anna.lattices"].SetLattice(members)


def digests_of(key: str, members: Iterable[bytes]) -> Set[MemberDigest]:
    """Shorten members. The digests are so long that none stands for a second member of a large set."""
    hashes = (hashlib.blake2b(member, digest_size=8).digest() for member in members)
    return {(key, int.from_bytes(hashed, "big")) for hashed in hashes}
