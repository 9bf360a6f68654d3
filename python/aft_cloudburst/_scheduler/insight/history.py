"""The latest calls that have ended, and the totals of all of them. Neither has arguments or results."""

import bisect
import collections
import hashlib
from typing import Counter, Deque, Dict, List, NamedTuple, Optional, Tuple

from ..._protocol.call_errors import CANCELLED, CallError
from ..admission.call import Attempt, Call, Clock

SUCCEEDED, FAILED, WAS_CANCELLED = "succeeded", "failed", "cancelled"
#: The caller has its answer, but the scheduler has not heard whether that is an error.
UNKNOWN = "unknown"
OUTCOMES = SUCCEEDED, FAILED, WAS_CANCELLED, UNKNOWN
#: The upper ends of the buckets of latencies, in seconds.
BUCKETS = 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0, 600.0
#: The history has this many calls with an error, and as many others.
CALLS_MAX = 5000
#: A caller can make up names of functions. Beyond this many, their totals are added up.
_GROUPS_MAX = 1000
OTHER_GROUP = "function (other)"
_NAME_CHARACTERS_MAX = 200


class Ended(NamedTuple):
    """A call without its request."""

    number: int
    call_id: str
    group: str
    version_number: int
    client_id: str
    #: Empty for a call with a direct response.
    output_key: str
    is_continuation: bool
    arrived_at: float
    ended_at: float
    outcome: str
    attempts: Tuple[Attempt, ...]
    error: Optional[CallError]


class Totals:
    """What the calls of one DAG or function add up to."""

    def __init__(self) -> None:
        self.outcomes: Counter[str] = collections.Counter()
        #: The last count is that of the calls above all buckets.
        self.latencies = [0] * (len(BUCKETS) + 1)
        self.seconds = 0.0
        #: The attempts after the first one of each call.
        self.retries = 0


class History:
    """The dispatcher's lock guards this object."""

    def __init__(self, clock: Clock, wall_clock: Clock) -> None:
        self.clock = clock
        self.wall_clock = wall_clock
        self._with_error: Deque[Ended] = collections.deque()
        self._others: Deque[Ended] = collections.deque(maxlen=CALLS_MAX)
        self.totals: Dict[str, Totals] = {}

    def add(self, call: Call, is_outcome_known: bool) -> None:
        """Take a call that has just ended."""
        now = self.clock()
        if call.locations:
            call.note_attempt(now)
        ended = Ended(
            call.number,
            shortened(call.call_id),
            shortened(call.group),
            call.version_number,
            shortened(call.client_id),
            "" if call.response_address else shortened(call.output_key),
            call.is_continuation,
            call.arrived_at,
            now,
            _outcome_of(call.error, is_outcome_known),
            call.attempts,
            call.error,
        )
        self._keep(ended)
        self._count(ended)

    def with_errors(self) -> List[Ended]:
        """List the calls whose callers have got an error, oldest first."""
        return list(self._with_error)

    def calls(self) -> List[Ended]:
        """List all calls, in no order."""
        return [*self._with_error, *self._others]

    def _keep(self, ended: Ended) -> None:
        (self._others if ended.error is None else self._with_error).append(ended)
        if len(self._with_error) > CALLS_MAX:
            dropped = self._with_error.popleft()
            # No success outlives a failure that came after it.
            while self._others and self._others[0].ended_at <= dropped.ended_at:
                self._others.popleft()

    def _count(self, ended: Ended) -> None:
        totals = self.totals.get(ended.group)
        if totals is None:
            group = ended.group if len(self.totals) < _GROUPS_MAX else OTHER_GROUP
            totals = self.totals.setdefault(group, Totals())
        seconds = ended.ended_at - ended.arrived_at
        totals.outcomes[ended.outcome] += 1
        totals.latencies[bisect.bisect_left(BUCKETS, seconds)] += 1
        totals.seconds += seconds
        totals.retries += retries_of(ended.attempts)


def retries_of(attempts: Tuple[Attempt, ...]) -> int:
    """Count the attempts that have needed a further one."""
    return attempts[-1].number - (not attempts[-1].failure) if attempts else 0


def shortened(name: str) -> str:
    """Bound a caller's text. Different texts stay different, so a call is found by its whole id."""
    if len(name) <= _NAME_CHARACTERS_MAX:
        return name
    digest = hashlib.sha256(name.encode(errors="replace")).hexdigest()[:16]
    return f"{name[: _NAME_CHARACTERS_MAX - len(digest) - 3]}...{digest}"


def _outcome_of(error: Optional[CallError], is_known: bool) -> str:
    if error is None:
        return SUCCEEDED if is_known else UNKNOWN
    return WAS_CANCELLED if error == CallError(CANCELLED) else FAILED
