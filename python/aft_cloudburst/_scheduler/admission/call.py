"""A call as its scheduler keeps it, from its arrival to its answer."""

import enum
from typing import Callable, Collection, Dict, FrozenSet, Mapping, NamedTuple, Optional, Sequence, Tuple

from ..._protocol.call_context import CallContext
from ..._protocol.call_errors import CallError

#: Gives the time in seconds. Tests bring their own.
Clock = Callable[[], float]


class CallState(enum.Enum):
    """Where a call stands."""

    NEW = "new"
    #: It waits for a call with the same ``client_id``.
    DUPLICATE = "duplicate"
    #: It waits for room in the window of its DAG.
    BACKLOG = "backlog"
    #: It waits for its turn on a hot key.
    IN_LINE = "in line"
    #: It waits for the end of its backoff.
    PAUSED = "paused"
    #: It waits only for a free executor.
    READY = "ready"
    #: Cloudburst chooses its executors.
    PLACING = "placing"
    #: It waits for the first report of one of them.
    HELD = "held"
    #: Its functions run, or are queued at their executors.
    RUNNING = "running"
    #: One of its functions waits for references.
    SUSPENDED = "suspended"
    #: Its sink has announced the commit, or an error.
    COMMITTING = "committing"
    #: The scheduler is about to answer it with an error.
    FAILED = "failed"
    ENDED = "ended"

    # Python's own hash of a member is a function in Python, and each call changes its state often.
    __hash__ = object.__hash__


_QUEUED = frozenset({CallState.BACKLOG, CallState.IN_LINE, CallState.PAUSED})
#: The states in which a try of the call has executors.
PLACED = frozenset({CallState.RUNNING, CallState.SUSPENDED, CallState.COMMITTING})
_AFTER_TRY = _QUEUED | {CallState.FAILED, CallState.ENDED}
#: The states in which a call waits in `Admission`. Only a cancellation makes it fail there.
WAITING = _QUEUED | {CallState.DUPLICATE, CallState.READY}
#: The states that can follow each state.
_NEXT: Dict[CallState, FrozenSet[CallState]] = {
    CallState.NEW: _QUEUED | {CallState.DUPLICATE},
    CallState.DUPLICATE: _QUEUED | {CallState.FAILED},
    CallState.BACKLOG: frozenset({CallState.PLACING, CallState.FAILED}),
    CallState.IN_LINE: frozenset({CallState.PAUSED, CallState.FAILED}),
    CallState.PAUSED: frozenset({CallState.IN_LINE, CallState.READY, CallState.FAILED}),
    CallState.READY: frozenset({CallState.PLACING, CallState.FAILED}),
    CallState.PLACING: _AFTER_TRY | {CallState.HELD, CallState.RUNNING},
    CallState.HELD: _QUEUED | {CallState.HELD, CallState.RUNNING, CallState.FAILED},
    CallState.RUNNING: _AFTER_TRY | PLACED,
    CallState.SUSPENDED: _AFTER_TRY | PLACED,
    CallState.COMMITTING: _AFTER_TRY | PLACED,
    CallState.FAILED: frozenset({CallState.ENDED}),
    CallState.ENDED: frozenset(),
}

#: A call keeps its first attempt, and so many in all.
_ATTEMPTS_MAX = 10


class Attempt(NamedTuple):
    """A try that has ended."""

    #: Counts from 1.
    number: int
    began_at: float
    ended_at: float
    #: The executor of each function. Empty if the try has found none.
    locations: Mapping[str, str]
    #: Why a further try was needed. Empty for the last one.
    failure: str
    conflict_key: str


class Call:
    """A subclass knows Cloudburst's request."""

    # A backlog has very many calls, so these stay on the class until a call needs them.
    #: Only `move_to` changes this.
    state = CallState.NEW
    #: The address that waits for a direct response.
    response_address = ""
    has_continuation = False
    #: Whether the DAG before this one has committed.
    is_continuation = False
    #: Whether the call is from before the scheduler's start, so that an unknown try may be running.
    is_adopted = False
    #: As the caller has given it, also if it names no operation.
    client_id = ""
    #: If the call's DAG is deployed: the id and the number of the version that all tries run.
    version = ""
    version_number = 0
    #: The order of arrival, and its time.
    number = 0
    arrived_at = 0.0
    attempts: Tuple[Attempt, ...] = ()
    #: Is set when the caller is sure to get this error.
    error: Optional[CallError] = None
    wants_cancellation = False
    #: Whether the call counts among those that wait in the scheduler.
    is_waiting = False
    #: While a try is placed: its name, its executors, and since when.
    try_name = ""
    executors: Collection[str] = ()
    #: The executor of each function of the last try, until that try is among the `attempts`.
    locations: Mapping[str, str] = {}
    placed_at = 0.0
    #: The digests of the keys that the last announced commit writes.
    written: Collection[int] = ()
    #: For how long the longest try was placed.
    longest_try_s = 0.0
    #: Since when the scheduler has had to take each try away, and how many of these were lost.
    stranded_since = 0.0
    losses = 0
    #: The executors at which the last try was lost.
    avoided: Collection[str] = ()

    def __init__(
        self, call_id: str, group: str, context: CallContext, output_key: str, size: int
    ) -> None:
        self.call_id = call_id
        #: The calls of one DAG or of one single function share a window.
        self.group = group
        #: How the next try runs, or how the running one was planned.
        self.context = context
        #: The key of the future, unless the call has a `response_address`.
        self.output_key = output_key
        #: The bytes of the request.
        self.size = size

    def move_to(self, state: CallState) -> None:
        """Change the state."""
        assert state in _NEXT[self.state], f"a call cannot be {state.value} after {self.state.value}"
        self.state = state

    def note_attempt(self, now: float, failure: str = "", conflict_key: str = "") -> None:
        """Take note that a try has ended."""
        earlier = self.attempts
        number = earlier[-1].number + 1 if earlier else 1
        began_at = self.placed_at if self.locations else now
        if len(earlier) >= _ATTEMPTS_MAX:
            earlier = (earlier[0], *earlier[2:])
        self.attempts = (*earlier, Attempt(number, began_at, now, self.locations, failure, conflict_key))
        self.locations = Call.locations

    @property
    def may_have_committed(self) -> bool:
        """Whether an earlier try may have committed, or may still do so."""
        return self.is_adopted or self.context.retry.is_in_doubt

    def note_progress(self) -> None:
        """Take note that a try has reached its executors, and so was not stranded."""
        if self.stranded_since:
            self.stranded_since, self.losses, self.avoided = 0.0, 0, ()

    def replicas(self) -> Sequence[Collection[str]]:
        """List the executors that could run each function.

        During a placement, another thread may miss some of them.
        """
        raise NotImplementedError

    def pinned_functions(self) -> Sequence[str]:
        """List the functions for which the management server can add replicas."""
        return ()

    def possible_executors(self) -> Sequence[Collection[str]]:
        """List the `replicas` of each function, and the executors on which it could be pinned."""
        return self.replicas()

    def add_missing_pins(self) -> None:
        """In the main loop: pin the `pinned_functions` on the executors that should have them."""

    def awaited_executors(self) -> Collection[str]:
        """Name the busy executors of which the call needs one. Any thread may call this method."""
        return ()

    def must_wait_for_executor(self) -> bool:
        """In the main loop: whether each executor that could take the call is busy with another one."""
        return False
