"""What the functions of one try have done. It reaches the last sink also after a failure."""

import hashlib
import zlib
from typing import Dict, FrozenSet, Mapping, NamedTuple, Optional, Sequence, Set, Tuple

#: The sidecar's reasons of failures that change how the next try runs.
CONFLICT = "conflict"
PARALLEL_WRITES = "parallel_writes"
FOREIGN_CHANGED = "foreign_changed"
FRACTURED = "fractured"
#: The adapter's own reason: an earlier try may commit under another id, so the next one must use it.
OTHER_ID = "other_id"
#: Beside `CONFLICT`: a scheduler has foreseen the conflict, so the store has not seen the commit.
YIELDED = "yielded"
#: The scheduler has taken the call back before its first function has run. That is no failure.
RECALLED = "recalled"
#: The single function of the call is not registered.
NOT_FOUND = "not_found"
#: The transaction has reached its lifetime, and has spent a long part of it in an executor's queue.
EXPIRED_IN_QUEUE = "expired_in_queue"
#: Among digests, this stands for further keys, such as those that the child of a fork has put.
UNKNOWN_KEYS = -1

#: The key of a set, and the digest of one member.
MemberDigest = Tuple[str, int]
#: The key of a set, the digest of a new member or ``None`` for the set as a whole, and the function.
SetUpdate = Tuple[str, Optional[int], str]


class TrySummary(NamedTuple):
    """The part of a handover that the sidecar's token does not show."""

    #: The digests of the keys that the try has put.
    written: FrozenSet[int] = frozenset()
    #: Whether a function has done what no abort undoes: a put outside of the transaction, or a message.
    has_side_effects: bool = False
    #: Whether a function depends on a call that may have ended after this try began.
    has_waited: bool = False
    #: The serialized ``Entry`` of each plain value that was read, if the context keeps such values.
    plain_values: Mapping[str, bytes] = {}
    #: For each reason of a failure: its key, its function, or the id of `OTHER_ID`.
    causes: Mapping[str, str] = {}
    #: The members of sets that wait for the commit, and those in the store that concern a later try.
    buffered_members: Sequence[Tuple[str, bytes]] = ()
    merged_members: Sequence[MemberDigest] = ()
    #: The merged members that the set has lacked until a function of this try merged them.
    won_members: Sequence[MemberDigest] = ()
    #: The digests of the keys that the try has read. At read-atomic: only of sets and missing keys.
    read: FrozenSet[int] = frozenset()
    #: The updates of sets, and the sets through which branches have waited.
    set_updates: Sequence[SetUpdate] = ()
    polled_sets: Sequence[str] = ()
    #: With branches: when the sidecar chose the versions that they prefer, on the wall clock.
    began_at: float = 0.0
    #: At update-atomic: the keys of some digests in `written`, to name a conflict.
    names: Mapping[int, str] = {}
    #: When the last function sent its trigger, on the wall clock.
    handed_over_at: float = 0.0
    #: Whether the transaction has waited for an executor for longer than the sidecars' idle timeout.
    has_queued_long: bool = False
    #: For how long the functions have waited behind other calls.
    queued_s: float = 0.0
    #: The `long_digest_of` each key that the try has deleted.
    deleted: FrozenSet[int] = frozenset()

    @property
    def has_sets(self) -> bool:
        """Whether the rules of sets concern the next function. A forked child may have used one."""
        known = self.buffered_members or self.merged_members or self.set_updates or self.polled_sets
        return bool(known) or UNKNOWN_KEYS in self.read

    @property
    def updated(self) -> FrozenSet[int]:
        """The digests of the keys on which the try can have a conflict."""
        return self.written if UNKNOWN_KEYS in self.read else self.written & self.read


def merged(branches: Sequence[TrySummary]) -> TrySummary:
    """Unite the summaries of the branches before a join."""
    return TrySummary(
        written=frozenset(digest for branch in branches for digest in branch.written),
        has_side_effects=any(branch.has_side_effects for branch in branches),
        has_waited=any(branch.has_waited for branch in branches),
        plain_values={key: entry for branch in branches for key, entry in branch.plain_values.items()},
        causes={reason: key for branch in branches for reason, key in branch.causes.items()},
        buffered_members=tuple({member for branch in branches for member in branch.buffered_members}),
        merged_members=tuple({member for branch in branches for member in branch.merged_members}),
        won_members=tuple({member for branch in branches for member in branch.won_members}),
        read=frozenset(digest for branch in branches for digest in branch.read),
        began_at=max(branch.began_at for branch in branches),
        names={digest: key for branch in branches for digest, key in branch.names.items()},
        polled_sets=tuple({key for branch in branches for key in branch.polled_sets}),
        set_updates=tuple({update for branch in branches for update in branch.set_updates}),
        handed_over_at=max(branch.handed_over_at for branch in branches),
        has_queued_long=any(branch.has_queued_long for branch in branches),
        queued_s=max(branch.queued_s for branch in branches),
        deleted=frozenset(digest for branch in branches for digest in branch.deleted),
    )


def overlaps(branches: Sequence[TrySummary]) -> Dict[str, bool]:
    """Find the sets that parallel functions have updated. ``True``: two have claimed one member."""
    by_subject: Dict[Tuple[str, Optional[int]], Set[SetUpdate]] = {}
    known = [set(branch.set_updates) for branch in branches]
    for key, member, function in (update for updates in known for update in updates):
        by_subject.setdefault((key, member), set()).add((key, member, function))
    found: Dict[str, bool] = {}
    for (key, member), updates in by_subject.items():
        if not any(updates <= of_branch for of_branch in known):
            found[key] = found.get(key, False) or member is not None
    return found


def may_overlap(one: FrozenSet[int], other: FrozenSet[int]) -> bool:
    """Whether two sets of digests may have a key in common."""
    has_unknown_keys = UNKNOWN_KEYS in one or UNKNOWN_KEYS in other
    return bool(one and other) if has_unknown_keys else not one.isdisjoint(other)


def digest_of(key: str) -> int:
    """Shorten a key. If two keys have one digest, their calls only take turns without need."""
    return zlib.crc32(key.encode())


def long_digest_of(key: str) -> int:
    """Shorten a key so that no other one has the same digest."""
    return int.from_bytes(hashlib.blake2b(key.encode(), digest_size=8).digest(), "big")
