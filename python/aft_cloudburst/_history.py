"""What the functions of one try have done. It reaches the last sink also after a failure."""

import zlib
from typing import FrozenSet, Mapping, NamedTuple, Optional, Sequence, Tuple

#: The sidecar's reasons of failures that change how the next try runs.
CONFLICT = "conflict"
PARALLEL_WRITES = "parallel_writes"
FOREIGN_CHANGED = "foreign_changed"
FRACTURED = "fractured"
#: The adapter's own reason: an earlier try may commit under another id, so the next one must use it.
OTHER_ID = "other_id"
#: The scheduler's reason: an executor has died, and this try may be the cause.
EXECUTOR_DIED = "executor_died"
#: Among digests, this stands for further keys, such as those that the child of a fork has put.
UNKNOWN_KEYS = -1

#: The key of a set, and the digest of one member.
MemberDigest = Tuple[str, int]


class History(NamedTuple):
    """The part of a handover that the sidecar's token does not show."""

    #: The digests of the keys that the try has put.
    written: FrozenSet[int] = frozenset()
    #: Whether a function has done what no abort undoes: a put outside of the transaction, or a message.
    has_side_effects: bool = False
    #: Whether a function depends on a call that may have ended after this try began.
    has_waited: bool = False
    #: The serialized ``Entry`` of each plain value that was read, if the plan keeps such values.
    plain_values: Mapping[str, bytes] = {}
    #: For each reason of a failure: its key, its function, or the id of `OTHER_ID`.
    causes: Mapping[str, str] = {}
    #: The members of sets that wait for the commit, and those in the store that concern a later try.
    held_members: Sequence[Tuple[str, bytes]] = ()
    merged_members: Sequence[MemberDigest] = ()
    #: The digests of the keys that the try has read. At read-atomic: only of sets and missing keys.
    read: FrozenSet[int] = frozenset()
    #: The members that earlier calls with the same id have merged without a commit.
    left_by_duplicates: Sequence[MemberDigest] = ()
    #: At update-atomic: each set that was read and then added to, with that function.
    set_updates: Sequence[Tuple[str, str]] = ()

    @property
    def updated(self) -> FrozenSet[int]:
        """The digests of the keys on which the try can lose a conflict."""
        return self.written if UNKNOWN_KEYS in self.read else self.written & self.read


def merged(branches: Sequence[History]) -> History:
    """Unite the histories of the branches before a join."""
    return History(
        written=frozenset(digest for branch in branches for digest in branch.written),
        has_side_effects=any(branch.has_side_effects for branch in branches),
        has_waited=any(branch.has_waited for branch in branches),
        plain_values={key: entry for branch in branches for key, entry in branch.plain_values.items()},
        causes={reason: key for branch in branches for reason, key in branch.causes.items()},
        held_members=tuple({member for branch in branches for member in branch.held_members}),
        merged_members=tuple({member for branch in branches for member in branch.merged_members}),
        read=frozenset(digest for branch in branches for digest in branch.read),
        left_by_duplicates=branches[0].left_by_duplicates,
        set_updates=tuple({update for branch in branches for update in branch.set_updates}),
    )


def overlapping_set(branches: Sequence[History]) -> Optional[str]:
    """Find a set that branches have updated without seeing each other's members."""
    updates = {update for branch in branches for update in branch.set_updates}
    # Branches that have waited for each other cannot run in a row.
    shown = {key for branch in branches for key, _ in branch.merged_members}
    for key in sorted({key for key, _ in updates} - shown):
        of_key = {update for update in updates if update[0] == key}
        if not any(of_key.issubset(branch.set_updates) for branch in branches):
            return key
    return None


def digest_of(key: str) -> int:
    """Shorten a key. If two keys have one digest, their calls only take turns without need."""
    return zlib.crc32(key.encode())
