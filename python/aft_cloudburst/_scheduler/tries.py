"""The tries that a scheduler has placed, and under which id each may run again if its executor dies.

ALGORITHM.md has the argument in "Calls of Cloudburst".
"""

from collections import OrderedDict
from typing import Any, Dict, List, Mapping, Optional, Set, Tuple

from .._protocol.branch_status import BranchStatus
from .._protocol.call_context import CallContext
from .._protocol.try_summary import MemberDigest

#: An endpoint, and what is sent to it.
Message = Tuple[str, bytes]

#: Most names of abandoned tries that are remembered. An unknown try is safe, too: see `Tries.hand_back`.
_ABANDONED_MAX = 100_000
#: Most calls and ids without a commit whose members are remembered.
_UNFINISHED_MAX = 10_000


class Try:
    """One try of a call, from its placement to its answer."""

    def __init__(
        self, call: Any, context: CallContext, locations: Mapping[str, str], last_sink: str
    ) -> None:
        #: The ``DagCall`` or ``SingleCall`` that can place the next try, and answer the caller.
        self.call = call
        self.context = context
        self.name = context.ids.try_name
        #: The executor of each function, and that of the function which commits.
        self.locations = locations
        self.sink_location = locations[last_sink]
        #: The message that starts the try, without its session tokens.
        self.endpoint = ""
        self.message = b""
        #: When the try has got its session tokens.
        self.started_at = float("inf")
        #: Whether the try may be the cause of the last death among its executors.
        self.is_suspect = False
        self.is_abandoned = False
        #: The id of the commit that the sink has announced. Empty if the sink has announced an error.
        self.commit_id: Optional[str] = None
        #: The direct response of that commit, if the announcement had it.
        self.response: Optional[str] = None
        #: The socket of the process that has made the announcement, and that will answer the caller.
        self.committer: Optional[bytes] = None
        self.status = BranchStatus()

    @property
    def work(self) -> str:
        """The name that all tries of the call have, and all calls with its caller's id."""
        return (
            self.context.ids.transaction_id if self.context.ids.fingerprint else str(self.call.call_id)
        )

    @property
    def is_started(self) -> bool:
        """Whether the first function may have begun."""
        return self.started_at != float("inf")

    def context_of_successor(self) -> Optional[CallContext]:
        """Plan a try that cannot take effect beside this one. ``None`` if there is none."""
        context = self.context
        if not self.is_started:
            return context
        # The caller may have got an error, which says that the call has no effect.
        if self.commit_id == "":
            return None
        # The continuation may have started, and only a caller's id keeps it from starting twice.
        if self.call.has_continuation and not context.ids.fingerprint:
            return None
        commit_id = context.ids.transaction_id or self.commit_id
        # This sink does not wait for the scheduler, so its commit may have outrun its announcement.
        if not (commit_id or self.call.has_future or context.needs_commit_permission):
            return None
        context = context.with_ids(transaction_id=commit_id or context.ids.successor_id)
        return context.with_orphaned(self.status.merged).with_retry(
            is_in_doubt=context.retry.is_in_doubt or bool(commit_id),
            unsent_result=context.retry.unsent_result or self.response,
            deaths=context.retry.deaths + int(self.is_suspect),
            doubted_future=self.call.own_future,
        )


class Tries:
    """The dispatcher's lock guards this object."""

    def __init__(self) -> None:
        self.running: Dict[str, Try] = {}
        #: The `Try.work` of each abandoned try.
        self._abandoned: Dict[str, str] = OrderedDict()
        self._members_of_work: Dict[str, Set[MemberDigest]] = OrderedDict()

    def on(self, locations: Set[str]) -> List[Try]:
        """List the tries that need one of these executors."""
        tries = self.running.values()
        return [placed for placed in tries if not locations.isdisjoint(placed.locations.values())]

    def abandon(self, placed: Try) -> None:
        """Take the call away from a try. The try may still be alive, behind a broken network."""
        placed.is_abandoned = True
        del self.running[placed.name]
        self._abandoned[placed.name] = placed.work
        if len(self._abandoned) > _ABANDONED_MAX:
            del self._abandoned[next(iter(self._abandoned))]

    def note_branch_status(self, try_name: str, frame: bytes) -> None:
        """Keep the status of a function, if this scheduler has placed its try."""
        placed = self.running.get(try_name)
        merged = (placed.status if placed else BranchStatus()).add(frame)
        work = placed.work if placed else self._abandoned.get(try_name)
        if merged and work:
            self._members_of_work.setdefault(work, set()).update(merged)
            if len(self._members_of_work) > _UNFINISHED_MAX:
                del self._members_of_work[next(iter(self._members_of_work))]

    def branch_status(self, try_name: str) -> BranchStatus:
        """Answer a function that asks about its siblings, and about other tries."""
        placed = self.running.get(try_name)
        if placed is None:
            return BranchStatus(has_failed=self.is_abandoned(try_name))
        placed.status.orphaned = self._members_of_work.get(placed.work, set()) - placed.status.merged
        return placed.status

    def end(self, try_name: str, has_committed: bool) -> Optional[Try]:
        """Forget a try that has answered. After an error, its caller may use the id again."""
        placed = self.running.pop(try_name, None)
        if placed is not None and (has_committed or not placed.context.ids.fingerprint):
            self._members_of_work.pop(placed.work, None)
        return placed

    def is_abandoned(self, try_name: str) -> bool:
        """Whether a try must neither commit nor answer."""
        return try_name in self._abandoned

    def hand_back(self, context: CallContext) -> Optional[CallContext]:
        """End the try that asks for the next one with this context. ``None`` if it has a successor."""
        if self.is_abandoned(context.ids.try_name):
            return None
        failed = self.running.pop(context.ids.try_name, None)
        if failed is None:
            # Before its restart, this scheduler may have given the try a successor.
            return context.with_ids(
                transaction_id=context.ids.transaction_id or context.ids.successor_id
            )
        return context.with_orphaned(failed.status.merged)
