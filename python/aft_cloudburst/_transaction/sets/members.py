"""The members that a try puts into sets.

A try that may lose a conflict buffers its members, and they commit with it. A member that the try has
found missing is a *claim*, which the store takes only if the set still lacks that member.
"""

import hashlib
import sys
from typing import Any, Dict, Iterable, List, Set

from ..._protocol import wire
from ..._protocol.errors import MemberExists, Refused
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
        #: The members that the try has found missing, or that a sibling may have found missing.
        self.claims = {
            (key, digest) for key, digest, _ in scope.before.set_updates if digest is not None
        }
        #: The merged claims that the store has taken.
        self.won = set(scope.before.won_members)
        #: The sets that this function has seen grow after their merge, and so has waited for.
        self.polled: Set[str] = set()
        #: This function's first and last ``Entry`` of each key that is a set, or may become one.
        self._first_reads: Dict[str, Any] = {}
        self._last_reads: Dict[str, Any] = {}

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
            self._last_reads[key] = wire.Entry(lattice=entry.lattice, value=entry.value)
            self._first_reads.setdefault(key, self._last_reads[key])
        merged = {key for key, _ in self.merged} & entries.keys() & self._first_reads.keys()
        return [key for key in merged if self._has_grown(key, entries[key])]

    def new_among(self, key: str, members: Set[bytes]) -> Set[MemberDigest]:
        """Leave out the members that the try has read or put before, and only puts back."""
        # A trigger does not have the members that an earlier function has read.
        read = self._last_reads.get(key) or self._scope.sidecar.get([key], self._scope.after())[0]
        return digests_of(key, members - members_in(read) - self.buffered.get(key, set())) - self.merged

    def _has_grown(self, key: str, entry: Any) -> bool:
        appeared = members_in(entry) - members_in(self._first_reads[key])
        return bool(self._not_put(digests_of(key, appeared)))

    def merge(self) -> None:
        """Give all buffered members to the store."""
        for key, members in list(self.buffered.items()):
            # A merge without an answer may take effect, too.
            digests = digests_of(key, members)
            merge = self.step_for(key)
            self.merged.update(digests)
            self._scope.link.tell_merge(self._scope.context.ids.try_name, digests)
            self._merge_set(merge)
            del self.buffered[key]

    def step_for(self, key: str) -> Any:
        """Make the ``Merge`` of the buffered members of a set."""
        merge = wire.Merge(key=key)
        open_claims = self.claims - self.merged
        for member in self.buffered.get(key, ()):
            is_claim = open_claims and not open_claims.isdisjoint(digests_of(key, [member]))
            (merge.claims if is_claim else merge.members).append(member)
        return merge

    def _merge_set(self, merge: Any) -> None:
        """Merge all members, also those of lost claims. The sink reports these as a conflict."""
        if self._send(merge):
            return
        # A sibling may have merged some of the claims, and then knows that they are won.
        if self._scope.context.shape.has_branches and len(merge.claims) > 1:
            for claim in merge.claims:
                self._send(wire.Merge(key=merge.key, claims=[claim]))
        self._send(wire.Merge(key=merge.key, members=[*merge.members, *merge.claims]))

    def _send(self, merge: Any) -> bool:
        """Return whether the store has taken the step."""
        try:
            self._scope.merge_now(merge)
        except MemberExists:
            return False
        self.won |= digests_of(merge.key, merge.claims)
        return True

    def lost_among(self, claims: Set[MemberDigest]) -> Set[MemberDigest]:
        """Find the claims that were merged when their sets had these members already."""
        waiting = set().union(*(digests_of(key, members) for key, members in self.buffered.items()))
        return claims - self.won - (waiting - self.merged)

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


def merge_lattice(sidecar: Sidecar, key: str, lattice: Any) -> bytes:
    """Let the store merge a lattice at once. Returns the session token, if there is one."""
    message, lattice_type = lattice.serialize()
    return sidecar.merge(key, lattice_type, message.SerializeToString())


def _set_of(members: Set[bytes]) -> Any:
    return sys.modules["anna.lattices"].SetLattice(members)


def digests_of(key: str, members: Iterable[bytes]) -> Set[MemberDigest]:
    """Shorten members. The digests are so long that none stands for a second member of a large set."""
    hashes = (hashlib.blake2b(member, digest_size=8).digest() for member in members)
    return {(key, int.from_bytes(hashed, "big")) for hashed in hashes}
