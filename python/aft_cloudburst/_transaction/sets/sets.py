"""Decides when the members that a function puts reach their sets, which lie outside of transactions."""

import logging
import threading
import time
from typing import Any, Collection, Dict, Optional, Sequence, Set

from ..._protocol.history import UNKNOWN_KEYS, History, MemberDigest, SetUpdate, digest_of
from ..._protocol.plan import Plan
from ..._sidecar.requests import Sidecar, has_value
from ..read_write_set import Footprint
from .child_notes import ChildNotes
from .members import Members
from .new_members import NewMembers

#: Among the reads of a try, a key with this prefix says that the key was missing.
_MISSED = "_aft.missed/"
#: More than the time for which a sidecar remembers that Anna lacks a key.
_MISS_KEPT_S = 0.03
_log = logging.getLogger("aft_cloudburst")


class Sets:
    """The sets of one function. It shares the lock and the footprint of its transaction."""

    def __init__(
        self,
        sidecar: Sidecar,
        plan: Plan,
        before: History,
        function: str,
        footprint: Footprint,
        lock: "threading.RLock",
    ) -> None:
        self._sidecar = sidecar
        self._plan = plan
        self._before = before
        self._function = function
        self._footprint = footprint
        self.lock = lock
        self._members = Members(sidecar, plan.try_name, before)
        self._new_members = NewMembers(sidecar, plan, before)
        #: The digests of the members that count as updated keys.
        self._claims: Set[int] = set()
        self._updates: Set[SetUpdate] = set()
        #: The keys under which the function has read a set.
        self.seen: Set[str] = set()
        #: Exists from the first fork on.
        self._child_notes: Optional[ChildNotes] = None
        self._has_side_effects = False

    def added_to(self, history: History) -> History:
        """Complete the history of the try."""
        members = self._members
        polled = members.polled.union(self._before.polled_sets)
        return history._replace(
            written=(self._footprint.written | self._claims).difference(map(_set_digest, polled)),
            read=self._footprint.read | self._claims,
            has_side_effects=history.has_side_effects or self._has_side_effects or bool(members.merged),
            held_members=[(key, member) for key, held in members.held.items() for member in held],
            merged_members=tuple(members.merged | self._new_members.merged),
            set_updates=(*self._before.set_updates, *self._updates),
            polled_sets=tuple(polled) if self._plan.has_branches else (),
        )

    @property
    def held(self) -> Collection[str]:
        """The keys of the members that wait for their merge."""
        return self._members.held

    @property
    def has_members(self) -> bool:
        """At update-atomic: whether the try has put a member."""
        return bool(self._members.held or self._members.merged)

    def read_held(self, keys: Sequence[str]) -> Dict[str, Any]:
        """Before a get: give the entries of the sets whose members stay held, and merge the others."""
        held = [key for key in keys if key in self._members.held]
        if not held:
            return {}
        # Of two calls that add to a set and then read it, one must see the member of the other.
        if not self._history().updated:
            self._members.merge()
            return {}
        # This try may lose, so its members stay here.
        for key in held:
            self._note_update(key)
        entries = self._sidecar.get(held)
        self._note_misses(dict(zip(held, entries)))
        return {key: self._members.added_to(key, entry) for key, entry in zip(held, entries)}

    def follow_get(self, entries: Dict[str, Any]) -> Dict[str, Any]:
        """Take the entries of sets and missing keys, and give what the function may see of them."""
        self.seen.update(key for key, entry in entries.items() if entry.lattice)
        if self._child_notes:
            for key in entries:
                self._child_notes.add(key)
        if not self._plan.asks_first:
            self._footprint.note_reads(list(entries))
            return {key: self._new_members.read(key, entry) for key, entry in entries.items()}
        self._note_misses(entries)
        self._give_up_turns(self._members.note_get(entries))
        self._refuse_left_members(entries)
        return entries

    def put(self, key: str, members: Set[bytes]) -> bool:
        """At update-atomic: add to a set. Returns whether a member is new to this try."""
        with self.lock:
            self._follow_children()
            # The put may rest on that read.
            if self._footprint.has_read(key):
                self._claim(key, self._members.new_among(key, members))
            is_new = self._members.hold(key, members)
            if self._child_notes:
                self._members.merge()
            return is_new

    def note_merge(self, key: str, members: Set[bytes]) -> None:
        """At read-atomic: take note of members that the store gets at once."""
        with self.lock:
            self._follow_children()
            self._has_side_effects = True
            # A sibling may have read the set.
            may_be_read = self._footprint.has_read(key) or self._plan.has_branches
            self._new_members.note_put(key, members, may_be_read)

    def merge(self) -> None:
        """Show the held members to all, because the call ends, or another function may wait for them."""
        with self.lock:
            if not self._members.held:
                return
            missed = (digest_of(_MISSED + key) for key in self._members.held)
            creates_set = not self._footprint.read.isdisjoint(missed)
            self._members.merge()
            # The next call in turn must find the set, also on a node that has just missed it.
            if creates_set:
                time.sleep(_MISS_KEPT_S)

    def wait_for_siblings(self, keys: Sequence[str]) -> bool:
        """Merge the members that siblings hold for polled sets. Returns whether a sibling has failed."""
        news = self._sidecar.news_of(self._plan.try_name)
        with self.lock:
            taken = {
                key for key, member in news.held if key in keys and self._members.hold(key, {member})
            }
            for key in taken:
                self._note_polled(key)
            if taken and not news.has_failed:
                self.merge()
        return news.has_failed

    def before_fork(self) -> None:
        """Hold nothing from now on, since neither process sees the other's memory."""
        self._members.merge()
        if self._child_notes is None:
            self._child_notes = ChildNotes()

    def before_handover(self, has_written: bool) -> None:
        """Merge the members of a branch that cannot lose. A parallel function may wait for them."""
        self._follow_children()
        if self._plan.has_branches and self._members.held:
            can_lose = self._footprint.read and (has_written or self._history().updated)
            if not can_lose:
                self._members.merge()

    def after_error(self) -> None:
        """Merge the members, but for those that would make the work look done."""
        with self.lock:
            for key, _, _ in self._history().set_updates:
                self._members.held.pop(key, None)
            self.merge()

    def check_left_members(self) -> None:
        """Before the call ends: raise ``Refused`` if a set has a member only because of a lost try."""
        self._follow_children()
        if self._plan.asks_first:
            self._require_left_members()
        elif self._plan.left_members:
            self._new_members.warn_of_left()

    def _history(self) -> History:
        return self.added_to(History())

    def _require_left_members(self) -> None:
        left = list(self._plan.left_members)
        if UNKNOWN_KEYS in self._footprint.read:
            # Only the scheduler knows what a forked child has put, or has left out after an error.
            news = self._sidecar.news_of(self._plan.try_name)
            self._members.merged |= news.merged
            left += news.left
        if left:
            self._members.require(left)

    def _refuse_left_members(self, entries: Dict[str, Any]) -> None:
        if self._plan.may_follow_a_try and any(entry.lattice for entry in entries.values()):
            news = self._sidecar.news_of(self._plan.try_name)
            self._members.check_read(entries, [*self._plan.left_members, *news.left])

    def _follow_children(self) -> None:
        """After a fork: take the gets and claims of all processes for those of this one."""
        for key, digests in self._child_notes.take() if self._child_notes else ():
            self._footprint.note_reads([key])
            if digests is not None:
                self._has_side_effects = True
                self._note_claims(key, {(key, digest) for digest in digests})

    def _note_misses(self, entries: Dict[str, Any]) -> None:
        missed = [_MISSED + key for key, entry in entries.items() if not has_value(entry)]
        self._footprint.note_reads(missed)

    def _give_up_turns(self, grown: Sequence[str]) -> None:
        """Let functions that have waited for each other's members both commit."""
        for key in grown:
            if _set_digest(key) in self._history().written:
                self._note_polled(key)

    def _note_polled(self, key: str) -> None:
        if key not in self._members.polled:
            self._members.polled.add(key)
            _log.warning("a function polls the set %r, so its reads of that set are not guarded", key)

    def _note_update(self, key: str) -> None:
        """Let the schedulers treat a set as an updated key."""
        self._updates.add((key, None, self._function))
        self._footprint.note_update(_set_digest(key))

    def _claim(self, key: str, members: Set[MemberDigest]) -> None:
        self._note_claims(key, members)
        if self._child_notes:
            self._child_notes.add(key, (digest for _, digest in members))

    def _note_claims(self, key: str, members: Set[MemberDigest]) -> None:
        """At update-atomic: guard new members against siblings and other calls."""
        if not self._plan.asks_first:
            return
        if self._plan.has_branches:
            self._updates.update((key, member, self._function) for _, member in members)
        self._note_update(key)
        # A sibling that polls ends the guard of the whole set, but not those of its members.
        self._claims.update(_set_digest(f"{key}/{member}") for _, member in members)


def _set_digest(key: str) -> int:
    """Stand for a set that a try has read while it held members back. No function has such a key."""
    return digest_of(f"_aft.set/{key}")
