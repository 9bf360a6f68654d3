"""Sets at read-atomic: members are merged at once, and stay if the try fails.

If the try has read the set before, the next try must not find the new members before its own put: it
would take its work for done, and leave out the puts that the failed try has lost.
"""

import logging
import threading
from typing import Any, Dict, Set

from ..._protocol import wire
from ..._protocol.try_summary import MemberDigest, TrySummary
from .members import digests_of, entry_of, members_in
from .sets import Scope, Sets

_log = logging.getLogger("aft_cloudburst")


class ImmediateSets(Sets):
    """Hides the members that only failed tries have put."""

    def __init__(self, scope: Scope, lock: "threading.RLock") -> None:
        super().__init__(scope, lock)
        self._scope = scope
        self._merged: Set[MemberDigest] = set(scope.before.merged_members)
        #: What failed tries have left, and this one has not put yet. JSON has made lists of the pairs.
        self._orphaned = {(key, digest) for key, digest in scope.context.retry.orphaned_members}
        self._orphaned -= self._merged
        self._last_reads: Dict[str, Any] = {}

    def added_to(self, summary: TrySummary) -> TrySummary:
        return summary._replace(
            has_side_effects=summary.has_side_effects or self._has_side_effects,
            merged_members=tuple(self._merged),
        )

    def put(self, key: str, members: Set[bytes]) -> bool:
        with self.lock:
            self._follow_children()
            self._has_side_effects = True
            has_read = self._keys_used.has_read(key)
            if has_read and self._child_notes:
                self._child_notes.add(key, ())
            # A sibling may have read the set.
            self._note_put(key, members, may_be_read=has_read or self._context.shape.has_branches)
        self._scope.merge_now(wire.Merge(key=key, members=members))
        return False

    def check_merged_members(self) -> None:
        """Name the sets that keep an orphaned member in the log."""
        self._follow_children()
        if self._context.retry.orphaned_members:
            for key in sorted({key for key, _ in self._orphaned}):
                _log.warning("the set %r keeps a member that only a failed try has put", key)

    def _shown(self, entries: Dict[str, Any]) -> Dict[str, Any]:
        self._keys_used.note_reads(list(entries))
        return {key: self._read(key, entry) for key, entry in entries.items()}

    def _read(self, key: str, entry: Any) -> Any:
        if entry.lattice and self._context.may_follow_a_try:
            self._update_orphaned()
            entry = self._without_orphaned(key, entry)
        # A part of a response would keep the whole response in memory.
        self._last_reads[key] = wire.Entry(lattice=entry.lattice, value=entry.value)
        return entry

    def _note_put(self, key: str, members: Set[bytes], may_be_read: bool) -> None:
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
            self._merged |= new
            self._link.tell_merge(self._context.ids.try_name, new)

    def _update_orphaned(self) -> None:
        """Ask each time: a replaced try may still add members, and a sibling may put them again."""
        status = self._branch_status()
        self._orphaned = (self._orphaned | status.orphaned) - status.merged - self._merged

    def _without_orphaned(self, key: str, entry: Any) -> Any:
        if not self._orphaned:
            return entry
        members = members_in(entry)
        shown = {member for member in members if self._orphaned.isdisjoint(digests_of(key, [member]))}
        return entry if shown == members else entry_of(key, shown)
