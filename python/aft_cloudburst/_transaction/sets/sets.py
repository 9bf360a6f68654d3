"""Decides when the members that a function puts reach their sets, which lie outside of transactions."""

import logging
import threading
import time
from typing import Any, Collection, Dict, Optional, Sequence, Set

from ..._protocol.call_context import CallContext
from ..._protocol.try_summary import UNKNOWN_KEYS, MemberDigest, SetUpdate, TrySummary, digest_of
from ..._sidecar.requests import Sidecar, has_value
from ..read_write_set import ReadWriteSet
from .child_notes import ChildNotes
from .members import Members
from .new_members import NewMembers

#: Among the reads of a try, a key with this prefix says that the key was missing.
_MISSED = "_aft.missed/"
#: More than the time for which a sidecar remembers that Anna lacks a key.
_MISS_KEPT_S = 0.03
_log = logging.getLogger("aft_cloudburst")


class Sets:
    """The sets of one function. It shares the lock and the read and write set of its transaction."""

    def __init__(
        self,
        sidecar: Sidecar,
        context: CallContext,
        before: TrySummary,
        function: str,
        keys_used: ReadWriteSet,
        lock: "threading.RLock",
    ) -> None:
        self._sidecar = sidecar
        self._context = context
        self._before = before
        self._function = function
        self._keys_used = keys_used
        self.lock = lock
        self._members = Members(sidecar, context.try_name, before)
        self._new_members = NewMembers(sidecar, context, before)
        #: The digests of the members that count as updated keys.
        self._claims: Set[int] = set()
        self._updates: Set[SetUpdate] = set()
        #: The keys under which the function has read a set.
        self.seen: Set[str] = set()
        #: Exists from the first fork on.
        self._child_notes: Optional[ChildNotes] = None
        self._has_side_effects = False

    def added_to(self, summary: TrySummary) -> TrySummary:
        """Complete the summary of the try."""
        members = self._members
        polled = members.polled.union(self._before.polled_sets)
        return summary._replace(
            written=(self._keys_used.written | self._claims).difference(map(_set_digest, polled)),
            read=self._keys_used.read | self._claims,
            has_side_effects=summary.has_side_effects or self._has_side_effects or bool(members.merged),
            buffered_members=[
                (key, member) for key, buffered in members.buffered.items() for member in buffered
            ],
            merged_members=tuple(members.merged | self._new_members.merged),
            set_updates=(*self._before.set_updates, *self._updates),
            polled_sets=tuple(polled) if self._context.has_branches else (),
        )

    @property
    def buffered(self) -> Collection[str]:
        """The keys of the members that wait for their merge."""
        return self._members.buffered

    @property
    def has_members(self) -> bool:
        """At update-atomic: whether the try has put a member."""
        return bool(self._members.buffered or self._members.merged)

    def read_buffered(self, keys: Sequence[str]) -> Dict[str, Any]:
        """Before a get: give the sets whose members stay buffered, and merge the others."""
        buffered = [key for key in keys if key in self._members.buffered]
        if not buffered:
            return {}
        # Of two calls that add to a set and then read it, one must see the member of the other.
        if not self._summary().updated:
            self._members.merge()
            return {}
        # This try may lose, so its members stay here.
        for key in buffered:
            self._note_update(key)
        entries = self._sidecar.get(buffered)
        self._note_misses(dict(zip(buffered, entries)))
        return {key: self._members.added_to(key, entry) for key, entry in zip(buffered, entries)}

    def follow_get(self, entries: Dict[str, Any]) -> Dict[str, Any]:
        """Take the entries of sets and missing keys, and give what the function may see of them."""
        self.seen.update(key for key, entry in entries.items() if entry.lattice)
        if self._child_notes:
            for key in entries:
                self._child_notes.add(key)
        if not self._context.needs_commit_permission:
            self._keys_used.note_reads(list(entries))
            return {key: self._new_members.read(key, entry) for key, entry in entries.items()}
        self._note_misses(entries)
        self._give_up_turns(self._members.note_get(entries))
        self._refuse_orphaned_members(entries)
        return entries

    def put(self, key: str, members: Set[bytes]) -> bool:
        """At update-atomic: add to a set. Returns whether a member is new to this try."""
        with self.lock:
            self._follow_children()
            # The put may rest on that read.
            if self._keys_used.has_read(key):
                self._claim(key, self._members.new_among(key, members))
            is_new = self._members.buffer(key, members)
            if self._child_notes:
                self._members.merge()
            return is_new

    def note_merge(self, key: str, members: Set[bytes]) -> None:
        """At read-atomic: take note of members that the store gets at once."""
        with self.lock:
            self._follow_children()
            self._has_side_effects = True
            # A sibling may have read the set.
            may_be_read = self._keys_used.has_read(key) or self._context.has_branches
            self._new_members.note_put(key, members, may_be_read)

    def merge(self) -> None:
        """Show the buffered members, because the call ends, or another function may wait for them."""
        with self.lock:
            if not self._members.buffered:
                return
            missed = (digest_of(_MISSED + key) for key in self._members.buffered)
            creates_set = not self._keys_used.read.isdisjoint(missed)
            self._members.merge()
            # The next call in turn must find the set, also on a node that has just missed it.
            if creates_set:
                time.sleep(_MISS_KEPT_S)

    def wait_for_siblings(self, keys: Sequence[str]) -> bool:
        """Merge the members that siblings hold for polled sets. Returns whether a sibling has failed."""
        status = self._sidecar.branch_status(self._context.try_name)
        with self.lock:
            taken = {
                key
                for key, member in status.buffered
                if key in keys and self._members.buffer(key, {member})
            }
            for key in taken:
                self._note_polled(key)
            if taken and not status.has_failed:
                self.merge()
        return status.has_failed

    def before_fork(self) -> None:
        """Hold nothing from now on, since neither process sees the other's memory."""
        self._members.merge()
        if self._child_notes is None:
            self._child_notes = ChildNotes()

    def before_handover(self, has_written: bool) -> None:
        """Merge the members of a branch that cannot lose. A parallel function may wait for them."""
        self._follow_children()
        if self._context.has_branches and self._members.buffered:
            can_lose = self._keys_used.read and (has_written or self._summary().updated)
            if not can_lose:
                self._members.merge()

    def after_error(self) -> None:
        """Merge the members, but for those that would make the work look done."""
        with self.lock:
            for key, _, _ in self._summary().set_updates:
                self._members.buffered.pop(key, None)
            self.merge()

    def check_orphaned_members(self) -> None:
        """Before the call ends: raise ``Refused`` if a set has a member only because of a lost try."""
        self._follow_children()
        if self._context.needs_commit_permission:
            self._require_orphaned_members()
        elif self._context.orphaned_members:
            self._new_members.warn_of_orphaned()

    def _summary(self) -> TrySummary:
        return self.added_to(TrySummary())

    def _require_orphaned_members(self) -> None:
        orphaned = list(self._context.orphaned_members)
        if UNKNOWN_KEYS in self._keys_used.read:
            # Only the scheduler knows what a forked child has put, or has left out after an error.
            status = self._sidecar.branch_status(self._context.try_name)
            self._members.merged |= status.merged
            orphaned += status.orphaned
        if orphaned:
            self._members.require(orphaned)

    def _refuse_orphaned_members(self, entries: Dict[str, Any]) -> None:
        if self._context.may_follow_a_try and any(entry.lattice for entry in entries.values()):
            status = self._sidecar.branch_status(self._context.try_name)
            self._members.check_read(entries, [*self._context.orphaned_members, *status.orphaned])

    def _follow_children(self) -> None:
        """After a fork: take the gets and claims of all processes for those of this one."""
        for key, digests in self._child_notes.take() if self._child_notes else ():
            self._keys_used.note_reads([key])
            if digests is not None:
                self._has_side_effects = True
                self._note_claims(key, {(key, digest) for digest in digests})

    def _note_misses(self, entries: Dict[str, Any]) -> None:
        missed = [_MISSED + key for key, entry in entries.items() if not has_value(entry)]
        self._keys_used.note_reads(missed)

    def _give_up_turns(self, grown: Sequence[str]) -> None:
        """Let functions that have waited for each other's members both commit."""
        for key in grown:
            if _set_digest(key) in self._summary().written:
                self._note_polled(key)

    def _note_polled(self, key: str) -> None:
        if key not in self._members.polled:
            self._members.polled.add(key)
            _log.warning("a function polls the set %r, so its reads of that set are not guarded", key)

    def _note_update(self, key: str) -> None:
        """Let the schedulers treat a set as an updated key."""
        self._updates.add((key, None, self._function))
        self._keys_used.note_update(_set_digest(key))

    def _claim(self, key: str, members: Set[MemberDigest]) -> None:
        self._note_claims(key, members)
        if self._child_notes:
            self._child_notes.add(key, (digest for _, digest in members))

    def _note_claims(self, key: str, members: Set[MemberDigest]) -> None:
        """At update-atomic: guard new members against siblings and other calls."""
        if not self._context.needs_commit_permission:
            return
        if self._context.has_branches:
            self._updates.update((key, member, self._function) for _, member in members)
        self._note_update(key)
        # A sibling that polls ends the guard of the whole set, but not those of its members.
        self._claims.update(_set_digest(f"{key}/{member}") for _, member in members)


def _set_digest(key: str) -> int:
    """Stand for a set that a try has read while it buffered members back. No function has such a key."""
    return digest_of(f"_aft.set/{key}")
