"""Sets at update-atomic: a try buffers its members, because it may have a conflict and run again."""

import logging
import threading
import time
from typing import Any, Collection, Dict, List, Sequence, Set

from ..._protocol.try_summary import UNKNOWN_KEYS, MemberDigest, SetUpdate, TrySummary, digest_of
from ..._sidecar.requests import has_value
from .members import Members
from .sets import Scope, Sets

#: Among the reads of a try, a key with this prefix says that the key was missing.
_MISSED = "_aft.missed/"
#: More than the time for which a sidecar remembers that Anna lacks a key.
_MISS_KEPT_S = 0.03
_log = logging.getLogger("aft_cloudburst")


class BufferedSets(Sets):
    """Decides when the members reach the store, and on which sets the try can have a conflict."""

    def __init__(self, scope: Scope, lock: "threading.RLock") -> None:
        super().__init__(scope, lock)
        self._before = scope.before
        self._function = scope.function
        self._members = Members(scope)
        #: The digests of the members that count as updated keys.
        self._claims: Set[int] = set()
        self._updates: Set[SetUpdate] = set()

    def added_to(self, summary: TrySummary) -> TrySummary:
        members = self._members
        polled = members.polled.union(self._before.polled_sets)
        return summary._replace(
            written=(self._keys_used.written | self._claims).difference(map(_set_digest, polled)),
            read=self._keys_used.read | self._claims,
            has_side_effects=summary.has_side_effects or self._has_side_effects or bool(members.merged),
            buffered_members=[
                (key, member) for key, buffered in members.buffered.items() for member in buffered
            ],
            merged_members=tuple(members.merged),
            set_updates=(*self._before.set_updates, *self._updates),
            polled_sets=tuple(polled) if self._context.shape.has_branches else (),
        )

    @property
    def buffered(self) -> Collection[str]:
        return self._members.buffered

    def conflict_keys(self) -> List[int]:
        has_members = self._members.buffered or self._members.merged
        return list(self._summary().updated) if has_members else []

    def read_buffered(self, keys: Sequence[str]) -> Dict[str, Any]:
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

    def put(self, key: str, members: Set[bytes]) -> bool:
        with self.lock:
            self._follow_children()
            # The put may rest on that read.
            if self._keys_used.has_read(key):
                self._claim(key, self._members.new_among(key, members))
            is_new = self._members.buffer(key, members)
            if self._child_notes:
                self._members.merge()
            return is_new

    def merge(self) -> None:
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
        status = self._branch_status()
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
        self._members.merge()
        super().before_fork()

    def before_handover(self, has_written: bool) -> None:
        """Merge the members of a branch that cannot lose. A parallel function may wait for them."""
        self._follow_children()
        if self._context.shape.has_branches and self._members.buffered:
            can_lose = self._keys_used.read and (has_written or self._summary().updated)
            if not can_lose:
                self._members.merge()

    def after_error(self) -> None:
        with self.lock:
            for key, _, _ in self._summary().set_updates:
                self._members.buffered.pop(key, None)
            self.merge()

    def check_orphaned_members(self) -> None:
        """Raise ``Refused`` unless this try has put each orphaned member, too."""
        self._follow_children()
        orphaned = list(self._context.retry.orphaned_members)
        if UNKNOWN_KEYS in self._keys_used.read:
            # Only the scheduler knows what a forked child has put, or has left out after an error.
            status = self._branch_status()
            self._members.merged |= status.merged
            orphaned += status.orphaned
        if orphaned:
            self._members.require(orphaned)

    def _shown(self, entries: Dict[str, Any]) -> Dict[str, Any]:
        self._note_misses(entries)
        self._give_up_turns(self._members.note_get(entries))
        self._refuse_orphaned_members(entries)
        return entries

    def _summary(self) -> TrySummary:
        return self.added_to(TrySummary())

    def _refuse_orphaned_members(self, entries: Dict[str, Any]) -> None:
        if self._context.may_follow_a_try and any(entry.lattice for entry in entries.values()):
            status = self._branch_status()
            self._members.check_read(entries, [*self._context.retry.orphaned_members, *status.orphaned])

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
        self._keys_used.note_update(_set_digest(key), key)

    def _claim(self, key: str, members: Set[MemberDigest]) -> None:
        self._note_claims(key, members)
        if self._child_notes:
            self._child_notes.add(key, (digest for _, digest in members))

    def _note_claims(self, key: str, members: Set[MemberDigest]) -> None:
        """Guard new members against siblings and other calls."""
        if self._context.shape.has_branches:
            self._updates.update((key, member, self._function) for _, member in members)
        self._note_update(key)
        # A sibling that polls ends the guard of the whole set, but not those of its members.
        self._claims.update(_set_digest(f"{key}/{member}") for _, member in members)


def _set_digest(key: str) -> int:
    """Stand for a set that a try has read while it buffered members. No function has such a key."""
    return digest_of(f"_aft.set/{key}")
