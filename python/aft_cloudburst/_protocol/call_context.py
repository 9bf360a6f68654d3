"""What schedulers and executors tell each other about a call, inside Cloudburst's own messages."""

import functools
import hashlib
import json
import pickle
import time
from typing import Any, Dict, Iterable, Mapping, NamedTuple, Optional, Sequence, Tuple

from . import wire
from .backoff import pause_s
from .errors import Refused
from .try_summary import (
    CONFLICT,
    EXECUTOR_DIED,
    FOREIGN_CHANGED,
    FRACTURED,
    OTHER_ID,
    PARALLEL_WRITES,
    MemberDigest,
    TrySummary,
)

_CONTEXT_PREFIX, _HANDOVER_PREFIX = "aft3:", b"aft6:"
#: The handover from a scheduler has only session tokens, with spaces in between.
_START_PREFIX = b"aft start:"
#: The newest protocol of pickle that Python 3.6 knows.
_PICKLE = 4
#: A loser has its keys reserved. It needs a pause only if it keeps losing to other programs.
_CONFLICTS_WITHOUT_PAUSE = 3
#: A loser may wait long for its turn. So it gets this many tries, also after the deadline.
_CONFLICTS_MIN = 10
#: The call itself may end its executors, for example by its use of memory. It must not end them all.
_DEATHS_MAX = 3
#: The fields that travel under another name.
_ON_WIRE = {
    "needs_commit_permission": "asks_first",
    "conflicts": "losses",
    "first_conflict_at": "first_lost_at",
    "is_serial": "is_in_a_row",
    "serial_order": "row",
    "orphaned_members": "left_members",
}
_OF_WIRE = {sent: name for name, sent in _ON_WIRE.items()}

#: The source of the trigger that starts a source of a DAG.
BEGIN = "BEGIN"
#: The states of a `Handover`. At a join, the state that comes last in this list counts.
STATES = "running", "skipped", "retry", "failed", "committed"
RUNNING, SKIPPED, RETRY, FAILED, COMMITTED = STATES


def transaction_id(*parts: str) -> str:
    """Derive a transaction id that needs no escaping. Release 0.2.0 has begun with the same id."""
    return f"cloudburst-{hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:32]}-0"


class CallContext(NamedTuple):
    """How one try of a call runs. The plan of a DAG travels in ``DagSchedule.client_id``."""

    #: Tells this try from all others. The first try of a DAG travels without it: see `named`.
    try_name: str = ""
    #: The address of the scheduler that places the next try. Empty if that scheduler lacks the command.
    scheduler: str = ""
    #: The id under which the call takes effect once. Empty if each try takes a new id.
    transaction_id: str = ""
    #: The digest of the arguments, if the caller has chosen the id.
    fingerprint: str = ""
    #: Whether functions of the DAG run in parallel.
    has_branches: bool = False
    #: The sources that get their token from the first source.
    later_sources: Sequence[str] = ()
    #: The sinks that the last sink waits for. The last sink does not get their results.
    earlier_sinks: Sequence[str] = ()
    #: Why the DAG cannot run. Empty if it can.
    refusal: str = ""
    #: The number of tries that have failed. The fields below are valid after a failure.
    failures: int = 0
    #: The schedule id of the first try.
    call_id: str = ""
    #: When the first try failed, and when this try began, on the wall clock: tries change machines.
    first_failed_at: float = 0.0
    began_at: float = 0.0
    #: How long the scheduler holds this try back.
    pause_s: float = 0.0
    #: Whether the commit of an earlier try may have taken effect.
    is_in_doubt: bool = False
    #: For a single function: the mark of the last registration that its scheduler knows.
    registration: str = ""
    #: In the request for a further try: the functions of the failed one.
    functions: Sequence[str] = ()
    #: The direct response of that try, if the store lacks it.
    unsent_result: Optional[str] = None
    #: The functions that run for each predecessor, until their result is valid.
    conditional: Sequence[str] = ()
    #: Whether also a call with a direct response waits for the schedulers before it commits.
    needs_commit_permission: bool = False
    #: The future that an abandoned try may have written without a commit.
    doubted_future: str = ""
    #: How many tries may have ended an executor. After the first one, executors report each run.
    deaths: int = 0
    #: How many of the failures were conflicts, when the first one was, and the digests of their keys.
    conflicts: int = 0
    first_conflict_at: float = 0.0
    hot_keys: Sequence[int] = ()
    #: Whether the functions run one after the other, because branches have overlapped.
    is_serial: bool = False
    #: In that case: the functions in their order, each with those whose results it takes.
    serial_order: Sequence[Tuple[str, Sequence[str]]] = ()
    #: The keys whose reads have disagreed. If there are any, the triggers carry all plain values.
    unstable_keys: Sequence[str] = ()
    #: The members that failed tries have merged into sets.
    orphaned_members: Sequence[MemberDigest] = ()

    def named(self, schedule_id: str) -> "CallContext":
        """Name a first try after its schedule, so that all calls of a DAG can share one encoded plan."""
        return self if self.try_name else CallContext._make((schedule_id, *self[1:]))

    @property
    def successor_id(self) -> str:
        """The id under which the call runs again if the scheduler has heard of no commit of this try."""
        return transaction_id("try", self.try_name)

    @property
    def name(self) -> str:
        """The transaction id, without the number that `transaction_id` has appended."""
        return self.transaction_id.rpartition("-")[0] if self.fingerprint else self.transaction_id

    @property
    def may_use_copies(self) -> bool:
        """Whether the call may go on from the token of an executor's copies, which other calls share."""
        return not (self.transaction_id or self.has_branches or self.failures)

    @property
    def follows_waits(self) -> bool:
        """Whether a waiting function may keep a turn or members from others, or wait for a sibling."""
        return self.needs_commit_permission or self.has_branches

    @property
    def may_follow_a_try(self) -> bool:
        """Whether another try of the call, or a call with the same id, may have run."""
        return bool(self.failures or self.fingerprint)

    def encode(self) -> str:
        return _CONTEXT_PREFIX + json.dumps(self.set_fields())

    def set_fields(self) -> Dict[str, Any]:
        """Give the fields that are not empty. Each schedule of a call has a copy of them."""
        return {_ON_WIRE.get(name, name): value for name, value in zip(self._fields, self) if value}

    @staticmethod
    @functools.lru_cache(maxsize=64)
    def decode(text: str) -> Optional["CallContext"]:
        """Read a context. Returns ``None`` for any other text."""
        try:
            if text.startswith(_CONTEXT_PREFIX):
                return _context_of(json.loads(text[len(_CONTEXT_PREFIX) :]))
        except (ValueError, TypeError):
            pass
        return None

    def with_orphaned(self, members: Iterable[MemberDigest]) -> "CallContext":
        """Add members that a failed try may have merged."""
        # JSON has made lists of the pairs.
        left = {(key, digest) for key, digest in (*self.orphaned_members, *members)}
        return self._replace(orphaned_members=sorted(left))

    def after_failure(self, summary: TrySummary, deadline_s: float) -> Optional["CallContext"]:
        """Like `next_try`, with a cure for each cause. Raises ``Refused`` if there is no cure."""
        causes = summary.causes
        context = self.with_orphaned(summary.merged_members)
        if EXECUTOR_DIED in causes:
            context = context._replace(deaths=context.deaths + 1)
        if OTHER_ID in causes:
            context = context._replace(transaction_id=causes[OTHER_ID], is_in_doubt=True)
        disagreed = {causes[reason] for reason in (FOREIGN_CHANGED, FRACTURED) if causes.get(reason)}
        if disagreed:
            # A failure names only one key, and the same writer may change all plain values.
            unstable = disagreed.union(context.unstable_keys, summary.plain_values)
            context = context._replace(unstable_keys=sorted(unstable))
        if PARALLEL_WRITES in causes and not context.is_serial:
            return context._after_overlap(summary)
        # Branches that have disagreed twice may do so for ever beside a busy writer. A row cannot.
        if FRACTURED in causes and self.unstable_keys and not self._obstacle_to_serial(summary):
            context = context._replace(is_serial=True)
        if CONFLICT in causes:
            return context._after_conflict(summary, deadline_s)
        return context.next_try(deadline_s)

    def _obstacle_to_serial(self, summary: TrySummary) -> str:
        if summary.has_side_effects:
            return "it has sent a message, or written a set or a key outside of its transaction"
        return "it has conditional branches" if self.conditional else ""

    def _after_overlap(self, summary: TrySummary) -> "CallContext":
        obstacle = self._obstacle_to_serial(summary)
        if obstacle:
            raise Refused(
                f"parallel branches update the key {summary.causes[PARALLEL_WRITES]!r}, and the call "
                f"cannot run again in a row, because {obstacle}; connect these functions in the DAG"
            )
        return self._replace(is_serial=True, failures=self.failures + 1, pause_s=0.0)

    def _after_conflict(self, summary: TrySummary, deadline_s: float) -> Optional["CallContext"]:
        now = time.time()
        first_conflict_at = self.first_conflict_at or now
        conflicts = self.conflicts + 1
        if conflicts >= _CONFLICTS_MIN and now >= first_conflict_at + deadline_s:
            return None
        return self._replace(
            failures=self.failures + 1,
            conflicts=conflicts,
            first_conflict_at=first_conflict_at,
            hot_keys=sorted(summary.written),
            pause_s=pause_s(1) if conflicts > _CONFLICTS_WITHOUT_PAUSE else 0.0,
        )

    def next_try(self, deadline_s: float) -> Optional["CallContext"]:
        """Plan the try after this one. Returns ``None`` if the call must give up."""
        now = time.time()
        first_failed_at = self.first_failed_at or now
        # Only calls with a caller's id have duplicates, which the length of the pause must let pass.
        last_try_s = now - self.began_at if self.began_at and self.fingerprint else 0.0
        left_s = first_failed_at + deadline_s - now
        if left_s <= 0 or self.deaths >= _DEATHS_MAX:
            return None
        failures = self.failures + 1
        pause = min(pause_s(failures - self.conflicts, last_try_s), left_s)
        return self._replace(
            failures=failures,
            first_failed_at=first_failed_at,
            began_at=now + pause,
            pause_s=pause,
            # A loser without a sidecar must not keep its keys from the others. It keeps its age.
            hot_keys=(),
        )

    def giving_up(self, why: str) -> str:
        """Word the error after the last try."""
        return f"gave up after {self.failures + 1} tries: {why}"


def _context_of(fields: Dict[str, Any]) -> CallContext:
    return CallContext(**{_OF_WIRE.get(name, name): value for name, value in fields.items()})


class Handover(NamedTuple):
    """The state of the transaction between two functions. It is the last argument of each trigger."""

    state: str = RUNNING
    #: The session tokens of the commits that the call must read.
    after: Sequence[str] = ()
    #: The reads and writes so far. There is no token until a function needs one.
    tokens: Sequence[str] = ()
    has_written: bool = False
    #: The reason of a failure. In the state COMMITTED: the stored result, if there is one. After an
    #: earlier sink of a DAG with conditional branches: its result.
    text: Optional[str] = None
    #: The version of each key that the call has read, as long as copies could stand for its token.
    versions: Optional[Mapping[str, int]] = {}
    summary: TrySummary = TrySummary()
    #: In a serial run: the results that later functions take, each as a serialized trigger.
    results: Mapping[str, bytes] = {}

    def append_to(self, trigger: Any) -> None:
        *others, summary, results = self
        fields = others, tuple(summary), results
        trigger.arguments.values.add(body=_HANDOVER_PREFIX + pickle.dumps(fields, _PICKLE))

    @staticmethod
    def at_start(after: Sequence[str]) -> bytes:
        """Encode the handover to the first function."""
        return _START_PREFIX + " ".join(after).encode()

    @staticmethod
    def of(trigger: Any) -> "Handover":
        """Read the handover of a trigger. A trigger without one gives the state FAILED."""
        values = trigger.arguments.values
        body = values[-1].body if values else b""
        if body.startswith(_START_PREFIX):
            return Handover(RUNNING, body[len(_START_PREFIX) :].decode().split())
        if body.startswith(_HANDOVER_PREFIX):
            # Cloudburst unpickles each other argument of the trigger, too.
            others, summary, results = pickle.loads(body[len(_HANDOVER_PREFIX) :])
            return Handover._make((*others, TrySummary._make(summary), results))
        why = f"start the executor of {trigger.source} with `python -m aft_cloudburst executor`, too"
        return Handover(FAILED, text=why)


class Note(NamedTuple):
    """The plan and the session tokens of the call of a single function."""

    context: CallContext = CallContext()
    after: Sequence[str] = ()

    def encode(self) -> bytes:
        """Give the bytes to append to a ``FunctionCall``. They replace an earlier note."""
        encoded: bytes = wire.Note(
            text=json.dumps([self.context.set_fields(), self.after])
        ).SerializeToString()
        return encoded

    @staticmethod
    def of(call: bytes) -> "Note":
        """Read the note of a serialized ``FunctionCall``. A call without one gives an empty note."""
        try:
            context, after = json.loads(wire.Note.FromString(call).text)
            return Note(_context_of(context), after)
        except (ValueError, TypeError):
            return Note()
