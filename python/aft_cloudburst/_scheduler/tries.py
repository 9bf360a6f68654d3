"""The tries that a scheduler has placed, and under which id each may run again if its executor dies.

ALGORITHM.md has the argument in "Calls of Cloudburst".
"""

from collections import OrderedDict
from typing import Any, Dict, List, Mapping, NamedTuple, Optional, Sequence, Set, Tuple

from .._protocol.branch_status import BranchStatus
from .._protocol.call_context import CallContext
from .._protocol.call_errors import CallError
from .._protocol.try_summary import MemberDigest
from .process import Process

#: An endpoint, and what is sent to it.
Message = Tuple[str, bytes]

#: Most names of abandoned tries that are remembered. An unknown try is safe, too: see `Tries.hand_back`.
_ABANDONED_MAX = 100_000
#: Most calls and ids without a commit whose members are remembered.
_UNFINISHED_MAX = 10_000


class Step(NamedTuple):
    """One function of a try."""

    location: str
    #: The functions whose results it needs, and for a later source the one that starts it.
    predecessors: Sequence[str] = ()
    starters: Sequence[str] = ()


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
        self.sink = last_sink
        self.sink_location = locations[last_sink]
        #: The process to which the try was sent on each executor. ``None`` if it sends no reports here.
        self.processes: Mapping[str, Optional[Process]] = {}
        #: The message that starts the try, without its session tokens.
        self.endpoint = ""
        self.message = b""
        #: When the try has got its session tokens.
        self.started_at = float("inf")
        #: From the first roll call on: the ``Search``, and when the last one was sent.
        self.search: Any = None
        self.asked_at = 0.0
        #: The id of the commit that the sink has announced. Empty if the sink has announced an error.
        self.commit_id: Optional[str] = None
        #: The direct response of that commit, if the announcement had it.
        self.response: Optional[str] = None
        #: The error that the sink has announced.
        self.error: Optional[CallError] = None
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

    @property
    def is_replaceable(self) -> bool:
        """Whether another try can give the caller its result, whatever this one has done."""
        context = self.context
        has_copy = self.response is not None or context.retry.unsent_result is not None
        # The store keeps the result of a call without an id only in its future.
        is_kept = context.ids.transaction_id or self.call.has_future or has_copy or not self.commit_id
        return bool(is_kept) and self.context_of_successor() is not None

    def context_of_successor(self) -> Optional[CallContext]:
        """Plan a try that cannot take effect beside this one. ``None`` if there is none."""
        context = self.context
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
        # A sink that lives behind a partition commits without permission, unless the successor is first.
        sink = self.processes.get(self.sink_location)
        may_commit = sink is None or not sink.is_gone or sink.has_timed_out
        return context.with_retry(
            is_in_doubt=context.retry.is_in_doubt or bool(commit_id) or may_commit,
            unsent_result=context.retry.unsent_result or self.response,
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
