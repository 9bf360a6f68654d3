"""Sets at update-atomic: a try buffers its members, because it may have a conflict and run again."""

import logging
import threading
from typing import Any, Collection, Dict, List, Sequence, Set

from ..._protocol.errors import MemberExists
from ..._protocol.try_summary import (
    CONFLICT,
    UNKNOWN_KEYS,
    MemberDigest,
    SetUpdate,
    TrySummary,
    digest_of,
)
from .members import Members, digests_of
from .sets import Scope, Sets

_log = logging.getLogger("aft_cloudburst")


class BufferedSets(Sets):
    """Decides when the members reach the store, and on which sets the try can have a conflict."""

    def __init__(self, scope: Scope, lock: "threading.RLock") -> None:
        super().__init__(scope, lock)
        self._before = scope.before
        self._function = scope.function
        self._members = Members(scope)
        self._updates: Set[SetUpdate] = set(scope.before.set_updates)

    def added_to(self, summary: TrySummary) -> TrySummary:
        members = self._members
        polled = members.polled.union(self._before.polled_sets)
        has_branches = self._context.shape.has_branches
        # Without siblings, a polled set ends only the updates so far, and not those of later functions.
        ended = set() if has_branches else {(key, None) for key in polled}
        return summary._replace(
            written=self._keys_used.written.difference(map(digest_of, polled)),
            read=self._keys_used.read,
            has_side_effects=summary.has_side_effects or self._has_side_effects or bool(members.merged),
            buffered_members=[
                (key, member) for key, buffered in members.buffered.items() for member in buffered
            ],
            merged_members=tuple(members.merged),
            won_members=tuple(members.won),
            set_updates=tuple(update for update in self._updates if update[:2] not in ended),
            polled_sets=tuple(polled) if has_branches else (),
        )

    @property
    def buffered(self) -> Collection[str]:
        return self._members.buffered

    @property
    def needs_commit(self) -> bool:
        return any(merge.is_update or merge.claims for merge in self.merges())

    def merges(self) -> List[Any]:
        guarded = self._guarded()
        merges = [self._members.step_for(key) for key in sorted(guarded.union(self._members.buffered))]
        for merge in merges:
            merge.is_update = merge.key in guarded
        return merges

    def before_get(self, keys: Sequence[str]) -> None:
        buffered = [key for key in keys if key in self._members.buffered]
        if not buffered:
            return
        # Of two calls that add to a set and then read it, one must see the member of the other.
        if not self._summary().updated:
            self._members.merge()
            return
        # This try may lose, so its members stay here.
        for key in buffered:
            self._note_update(key)

    def put(self, key: str, members: Set[bytes]) -> bool:
        with self.lock:
            self._follow_children()
            # The put may rest on that read.
            if self._keys_used.has_read(key):
                self._claim(key, self._members.new_among(key, members))
            is_new = self._members.buffer(key, members)
            if self._child_notes:
                self._members.merge()
                won = (digest for _, digest in digests_of(key, members) & self._members.won)
                self._note_won_in_child(key, list(won))
            return is_new

    def forget(self, key: str) -> None:
        super().forget(key)
        self._members.buffered.pop(key, None)
        # The deletion itself now guards the key. A merge would bring the stored members back.
        self._updates = {update for update in self._updates if update[0] != key}

    def merge(self) -> None:
        with self.lock:
            self._members.merge()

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
                # The sibling may have found these members missing.
                siblings = (member for of_set, member in status.buffered if of_set == key)
                self._members.claims |= digests_of(key, siblings)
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
            for key, _, _ in self._updates:
                self._members.buffered.pop(key, None)
            self.merge()

    def check_merged_members(self) -> None:
        """Raise an error unless this try has put each orphaned member, and has lost no claim."""
        self._follow_children()
        orphaned = list(self._context.retry.orphaned_members)
        if UNKNOWN_KEYS in self._keys_used.read:
            # Only the scheduler knows what a forked child has put, or has left out after an error.
            status = self._branch_status()
            self._members.merged |= status.merged
            orphaned += status.orphaned
        if orphaned:
            self._members.require(orphaned)
        claims = {(key, digest) for key, digest, _ in self._updates if digest is not None}
        for key, _ in self._members.lost_among(claims):
            raise MemberExists(
                f"another call has added the same member to the set {key!r}", CONFLICT, key
            )

    def _shown(self, entries: Dict[str, Any]) -> Dict[str, Any]:
        buffered = entries.keys() & self._members.buffered.keys()
        entries = {**entries, **{key: self._members.added_to(key, entries[key]) for key in buffered}}
        self._give_up_turns(self._members.note_get(entries))
        self._refuse_orphaned_members(entries)
        return entries

    def _summary(self) -> TrySummary:
        return self.added_to(TrySummary())

    def _refuse_orphaned_members(self, entries: Dict[str, Any]) -> None:
        if self._context.may_follow_a_try and any(entry.lattice for entry in entries.values()):
            status = self._branch_status()
            self._members.check_read(entries, [*self._context.retry.orphaned_members, *status.orphaned])

    def _guarded(self) -> Set[str]:
        """Name the sets on which any other update is a conflict."""
        updated = {key for key, digest, _ in self._updates if digest is None}
        return updated - self._members.polled.union(self._before.polled_sets)

    def _give_up_turns(self, grown: Sequence[str]) -> None:
        """Let functions that have waited for each other's members both commit."""
        for key in grown:
            if key in self._guarded():
                self._note_polled(key)

    def _note_polled(self, key: str) -> None:
        if key not in self._members.polled:
            self._members.polled.add(key)
            _log.warning("a function polls the set %r, so its reads of that set are not guarded", key)

    def _note_update(self, key: str) -> None:
        """Treat a set as an updated key: in the store, at joins, and for the turns of retries."""
        self._updates.add((key, None, self._function))
        self._keys_used.note_update(digest_of(key), key)

    def _claim(self, key: str, members: Set[MemberDigest]) -> None:
        self._note_claims(key, members, are_won=False)
        if self._child_notes:
            self._child_notes.add(key, (digest for _, digest in members))

    def _note_won_in_child(self, key: str, digests: List[int]) -> None:
        if self._child_notes and digests:
            self._child_notes.add(key, digests, are_won=True)

    def _note_claims(self, key: str, members: Set[MemberDigest], are_won: bool) -> None:
        self._note_update(key)
        # Polling ends the guard of the whole set, but not the claims on its members.
        self._updates.update((key, member, self._function) for _, member in members)
        self._members.claims |= members
        if are_won:
            self._members.won |= members
