"""At read-atomic: the members that a try adds to a set after it has read that set.

They are merged at once, and stay if the try fails. The next try must not find them before its own put:
it would take its work for done, and leave out the puts that the failed try has lost.
"""

import logging
from typing import Any, Dict, Set

from ..._protocol import wire
from ..._protocol.call_context import CallContext
from ..._protocol.try_summary import MemberDigest, TrySummary
from ..._sidecar.requests import Sidecar
from .members import digests_of, entry_of, members_in

_log = logging.getLogger("aft_cloudburst")


class NewMembers:
    """The lock of the transaction guards this object."""

    def __init__(self, sidecar: Sidecar, context: CallContext, before: TrySummary) -> None:
        self._sidecar = sidecar
        self._context = context
        self.merged: Set[MemberDigest] = set(before.merged_members)
        #: What failed tries have left, and this one has not put yet. JSON has made lists of the pairs.
        self._orphaned = {(key, digest) for key, digest in context.orphaned_members}
        self._orphaned -= self.merged
        self._last_reads: Dict[str, Any] = {}

    def read(self, key: str, entry: Any) -> Any:
        """Take note of the ``Entry`` of a set or a missing key, and give what the function may see."""
        if entry.lattice and self._context.may_follow_a_try:
            self._update_orphaned()
            entry = self._without_orphaned(key, entry)
        # A part of a response would keep the whole response in memory.
        self._last_reads[key] = wire.Entry(lattice=entry.lattice, value=entry.value)
        return entry

    def note_put(self, key: str, members: Set[bytes], may_be_read: bool) -> None:
        """Before a merge: let later tries know which of its members the set has lacked."""
        # The read may have been that of another function.
        stored = (self._last_reads.get(key) or self._sidecar.get([key])[0]) if may_be_read else None
        if self._context.may_follow_a_try:
            self._update_orphaned()
        new = digests_of(key, members) & self._orphaned if self._orphaned else set()
        if stored is not None:
            new |= digests_of(key, members - members_in(stored))
        if new:
            self._orphaned -= new
            self.merged |= new
            self._sidecar.on_merge(self._context.try_name, new)

    def warn_of_orphaned(self) -> None:
        """At the end of the call: name the sets that keep a member which only a failed try has put."""
        for key in sorted({key for key, _ in self._orphaned}):
            _log.warning("the set %r keeps a member that only a failed try has put", key)

    def _update_orphaned(self) -> None:
        """Ask each time: a replaced try may still add members, and a sibling may put them again."""
        status = self._sidecar.branch_status(self._context.try_name)
        self._orphaned = (self._orphaned | status.orphaned) - status.merged - self.merged

    def _without_orphaned(self, key: str, entry: Any) -> Any:
        if not self._orphaned:
            return entry
        members = members_in(entry)
        shown = {member for member in members if self._orphaned.isdisjoint(digests_of(key, [member]))}
        return entry if shown == members else entry_of(key, shown)
