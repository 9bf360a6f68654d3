"""The sets that a function uses. No abort removes a member that has been merged before the commit.

A try has one of two subclasses: `BufferedSets` if it can have a conflict, and else `ImmediateSets`.
"""

import abc
import threading
from typing import Any, Callable, Collection, Dict, Iterable, List, NamedTuple, Optional, Sequence, Set

from ..._protocol.branch_status import BranchStatus
from ..._protocol.call_context import CallContext
from ..._protocol.try_summary import MemberDigest, TrySummary
from ..._sidecar.requests import Sidecar
from ..read_write_set import ReadWriteSet
from .child_notes import ChildNotes


class BranchLink:
    """What sets need of the schedulers. This class itself stands for a try without a scheduler."""

    def tell_merge(self, try_name: str, members: Iterable[MemberDigest]) -> None:
        """Return when the schedulers know of members that are about to reach the store."""

    def tell_commit(self, token: bytes) -> None:
        """Return when all schedulers make new calls read a commit."""

    def branch_status(self, try_name: str) -> BranchStatus:
        """Give what all functions of a try have told so far."""
        return BranchStatus()


class Scope(NamedTuple):
    """What the sets of a function share with its transaction."""

    sidecar: Sidecar
    link: BranchLink
    context: CallContext
    before: TrySummary
    function: str
    keys_used: ReadWriteSet
    #: Gives the session tokens of the commits that the function must read.
    after: Callable[[], Sequence[str]]
    #: Takes the session token of each merge before the commit.
    on_merge: Callable[[bytes], None]

    def merge_now(self, merge: Any) -> None:
        """Take a ``Merge`` before the commit. The sidecar must know of commits that hide the set."""
        self.on_merge(self.sidecar.add_members(merge, self.after()).token)


class Sets(abc.ABC):
    """The sets of one function. The methods with a body do what is right without a buffer."""

    def __init__(self, scope: Scope, lock: "threading.RLock") -> None:
        self._sidecar = scope.sidecar
        self._link = scope.link
        self._context = scope.context
        self._keys_used = scope.keys_used
        #: The lock of the transaction.
        self.lock = lock
        #: The keys under which the function has read a set.
        self.seen: Set[str] = set()
        #: Exists from the first fork on.
        self._child_notes: Optional[ChildNotes] = None
        self._has_side_effects = False

    @abc.abstractmethod
    def added_to(self, summary: TrySummary) -> TrySummary:
        """Complete the summary of the try."""

    @abc.abstractmethod
    def put(self, key: str, members: Set[bytes]) -> bool:
        """Add to a set. Returns whether the try has buffered a member that is new to it."""

    @abc.abstractmethod
    def check_merged_members(self) -> None:
        """Before the call ends: handle the members that this try or a failed one has merged."""

    @abc.abstractmethod
    def _shown(self, entries: Dict[str, Any]) -> Dict[str, Any]:
        """See `follow_get`."""

    @property
    def buffered(self) -> Collection[str]:
        """The keys of the members that wait for their merge."""
        return ()

    @property
    def needs_commit(self) -> bool:
        """Whether the store must check the try for a conflict on a set."""
        return False

    def merges(self) -> List[Any]:
        """List the ``Merge`` steps of the commit."""
        return []

    def before_get(self, keys: Sequence[str]) -> None:
        """Decide whether the buffered members of these sets stay buffered."""
        return

    def follow_get(self, entries: Dict[str, Any]) -> Dict[str, Any]:
        """Take the entries of sets and missing keys, and give what the function may see of them."""
        self.seen.update(key for key, entry in entries.items() if entry.lattice)
        if self._child_notes:
            for key in entries:
                self._child_notes.add(key)
        return self._shown(entries)

    def forget(self, key: str) -> None:
        """Take note that the function deletes a key, together with the members that it has buffered."""
        self.seen.discard(key)

    def merge(self) -> None:
        """Show the buffered members, because the call ends, or another function may wait for them."""
        return

    def after_error(self) -> None:
        """Merge the buffered members, but for those that would make the work look done."""
        return

    def wait_for_siblings(self, keys: Sequence[str]) -> bool:
        """Merge what siblings have buffered for polled sets. Returns whether a sibling has failed."""
        return self._branch_status().has_failed

    def before_fork(self) -> None:
        """Begin to share gets and puts with a child. Neither process sees the other's memory."""
        if self._child_notes is None:
            self._child_notes = ChildNotes()

    def before_handover(self, has_written: bool) -> None:
        """End the part of this function."""
        self._follow_children()

    def _branch_status(self) -> BranchStatus:
        return self._link.branch_status(self._context.ids.try_name)

    def _follow_children(self) -> None:
        """After a fork: take the gets and claims of all processes for those of this one."""
        for key, digests, are_won in self._child_notes.take() if self._child_notes else ():
            self._keys_used.note_reads([key])
            if digests is not None:
                self._has_side_effects = True
                self._note_claims(key, {(key, digest) for digest in digests}, are_won)

    def _note_claims(self, key: str, members: Set[MemberDigest], are_won: bool) -> None:
        """Take note of members that a process has added to a set after a read."""
        return
