"""What schedulers and executors tell each other about a call, inside Cloudburst's own messages."""

import functools
import hashlib
import json
import pickle
import re
from typing import Any, Dict, Iterable, Mapping, NamedTuple, Optional, Sequence, Tuple

from . import wire
from .releases import RELEASE, mismatch
from .try_summary import MemberDigest, TrySummary

_CONTEXT_PREFIX, _HANDOVER_PREFIX = "aft3:", b"aft7:"
#: The handovers of the earlier releases have other fields.
_EARLIER_HANDOVER = re.compile(b"aft[1-6]:")
#: The handover from a scheduler has only session tokens, with spaces in between.
_START_PREFIX = b"aft start:"
#: The newest protocol of pickle that Python 3.6 knows.
_PICKLE = 4
#: The fields that travel under another name.
_ON_WIRE = {
    "conflicts": "losses",
    "first_conflict_at": "first_lost_at",
    "is_serial": "is_in_a_row",
    "needs_commit_permission": "asks_first",
    "orphaned_members": "left_members",
    "reserved": "hot_keys",
    "serial_order": "row",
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


def try_name_of(schedule_id: str) -> str:
    """Give the name of a DAG's try. The schedule id of a later try has it after the id of the call."""
    return schedule_id.rpartition("#")[2]


def addressee_key(location: str) -> str:
    """Name the entry among a schedule's locations that has the incarnation of an executor."""
    return "_aft.at " + location


class Shape(NamedTuple):
    """How the functions of a DAG are connected in one try."""

    #: Whether functions run in parallel.
    has_branches: bool = False
    #: The most branches that one function joins.
    widest_join: int = 0
    #: The sources that get their token from the first source.
    later_sources: Sequence[str] = ()
    #: The sinks that the last sink waits for. The last sink does not get their results.
    earlier_sinks: Sequence[str] = ()
    #: The functions that run for each predecessor, until their result is valid.
    conditional: Sequence[str] = ()
    #: In a serial run: the functions in their order, each with those whose results it takes.
    serial_order: Sequence[Tuple[str, Sequence[str]]] = ()
    #: In the request for a further try: the functions of the failed one.
    functions: Sequence[str] = ()


class CallId(NamedTuple):
    """The names of a call, and of one of its tries."""

    #: Tells this try from all others. The first try of a DAG travels without it: see `named`.
    try_name: str = ""
    #: In a later try of a DAG: the schedule id of the first one.
    call_id: str = ""
    #: The address of the scheduler that places the next try. Empty if that scheduler lacks the adapter.
    scheduler: str = ""
    #: The id under which the call takes effect once. Empty if each try takes a new id.
    transaction_id: str = ""
    #: If the caller has chosen the id: the digest of the arguments, and that id for the logs.
    fingerprint: str = ""
    client_id: str = ""
    #: For a single function: the mark of the last registration that its scheduler knows.
    registration: str = ""
    #: The digest of the arguments' bytes, which an earlier release may have committed under the id.
    byte_fingerprint: str = ""
    #: The `RELEASE` of the scheduler.
    release: str = ""

    @property
    def successor_id(self) -> str:
        """The id under which the call runs again if the scheduler has heard of no commit of this try."""
        return transaction_id("try", self.try_name)

    @property
    def name(self) -> str:
        """The transaction id, without the number that `transaction_id` has appended."""
        return self.transaction_id.rpartition("-")[0] if self.fingerprint else self.transaction_id


class RetryState(NamedTuple):
    """What the failed tries of a call mean for the next one. `retry_policy` has the rules."""

    #: The number of tries that have failed.
    failures: int = 0
    #: The number of tries that the scheduler has taken away. They count as no failure.
    moves: int = 0
    #: When the first try failed, and when this try began, on the wall clock: tries change machines.
    first_failed_at: float = 0.0
    began_at: float = 0.0
    #: How long the scheduler holds this try back.
    pause_s: float = 0.0
    #: Whether the commit of an earlier try may have taken effect.
    is_in_doubt: bool = False
    #: The direct response of that try, if the store lacks it.
    unsent_result: Optional[str] = None
    #: The future that an abandoned try may have written without a commit.
    doubted_future: str = ""
    #: How many tries may have ended an executor. After the first one, executors report each run.
    deaths: int = 0
    #: How many of the failures were conflicts, when the first one was, and the key of the last one.
    conflicts: int = 0
    first_conflict_at: float = 0.0
    conflict_key: str = ""
    #: After a conflict: the digests of the keys that the call writes, and of those that it updates.
    written: Sequence[int] = ()
    reserved: Sequence[int] = ()
    #: The call's place among the conflicted calls of all schedulers. The lowest ticket goes first.
    ticket: float = 0.0
    #: Whether the last try has expired in a queue, so that this one waits in the backlog instead.
    needs_window: bool = False
    #: Whether the functions run one after the other, because branches have overlapped.
    is_serial: bool = False
    #: The keys whose reads have disagreed. If there are any, the triggers carry all plain values.
    unstable_keys: Sequence[str] = ()
    #: The members that failed tries have merged into sets.
    orphaned_members: Sequence[MemberDigest] = ()
    #: Until the scheduler has noted it for the command ``calls``: why the last try has ended.
    last_failure: str = ""


class CallContext(NamedTuple):
    """How one try of a call runs. The context of a DAG travels in ``DagSchedule.client_id``."""

    ids: CallId = CallId()
    shape: Shape = Shape()
    retry: RetryState = RetryState()
    #: Whether also a call with a direct response waits for the schedulers before it commits.
    needs_commit_permission: bool = False
    #: Why the DAG cannot run. Empty if it can.
    refusal: str = ""

    def with_ids(self, **changes: Any) -> "CallContext":
        return self._replace(ids=self.ids._replace(**changes))

    def with_shape(self, **changes: Any) -> "CallContext":
        return self._replace(shape=self.shape._replace(**changes))

    def with_retry(self, **changes: Any) -> "CallContext":
        return self._replace(retry=self.retry._replace(**changes))

    def with_orphaned(self, members: Iterable[MemberDigest]) -> "CallContext":
        """Add members that a failed try may have merged."""
        # JSON has made lists of the pairs.
        orphaned = {(key, digest) for key, digest in (*self.retry.orphaned_members, *members)}
        return self.with_retry(orphaned_members=sorted(orphaned))

    def named(self, schedule_id: str) -> "CallContext":
        """Name a first try after its schedule, so that all calls of a DAG share one encoded context."""
        if self.ids.try_name:
            return self
        return CallContext._make((CallId._make((schedule_id, *self.ids[1:])), *self[1:]))

    @property
    def may_use_copies(self) -> bool:
        """Whether the call may go on from the token of an executor's copies, which other calls share."""
        return not (self.ids.transaction_id or self.shape.has_branches or self.retry.failures)

    @property
    def may_follow_a_try(self) -> bool:
        """Whether another try of the call, or a call with the same id, may have run."""
        return bool(self.retry.failures or self.retry.moves or self.ids.fingerprint)

    def encode(self) -> str:
        return _CONTEXT_PREFIX + json.dumps(self.set_fields())

    def set_fields(self) -> Dict[str, Any]:
        """Give the fields that are not empty, without their parts. Each schedule has a copy of them."""
        values = (*self.ids, *self.shape, *self.retry, *self[len(_PARTS) :])
        return {name: value for name, value in zip(_FIELDS_ON_WIRE, values) if value}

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


_PARTS: Sequence[Any] = (CallId, Shape, RetryState)
_PART_OF = {name: place for place, part in enumerate(_PARTS) for name in part._fields}
_FIELDS_ON_WIRE = [
    _ON_WIRE.get(name, name)
    for name in (
        *CallId._fields,
        *Shape._fields,
        *RetryState._fields,
        *CallContext._fields[len(_PARTS) :],
    )
]


def _context_of(fields: Dict[str, Any]) -> CallContext:
    """Undo `CallContext.set_fields`. Raises ``TypeError`` for an unknown field of this release."""
    groups: Sequence[Dict[str, Any]] = ({}, {}, {}, {})
    fields = dict(fields)
    is_own_release = fields.get("release") == RELEASE
    for sent, value in fields.items():
        name = _OF_WIRE.get(sent, sent)
        # The call of another release must get as far as its refusal.
        if is_own_release or sent in _FIELDS_ON_WIRE:
            groups[_PART_OF.get(name, -1)][name] = value
    ids, shape, retry, others = groups
    return CallContext(CallId(**ids), Shape(**shape), RetryState(**retry), **others)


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
    #: In the state FAILED: the fields of a `Raised`.
    raised: Sequence[str] = ()

    def append_to(self, trigger: Any) -> None:
        *others, summary, results, raised = self
        fields = others, tuple(summary), results, raised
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
            others, summary, results, raised = pickle.loads(body[len(_HANDOVER_PREFIX) :])
            return Handover._make((*others, TrySummary._make(summary), results, raised))
        if _EARLIER_HANDOVER.match(body):
            return Handover(FAILED, text=mismatch(f"the executor of {trigger.source}", "", "next one"))
        why = f"start the executor of {trigger.source} with `python -m aft_cloudburst executor`, too"
        return Handover(FAILED, text=why)


class Note(NamedTuple):
    """The context and the session tokens of the call of a single function."""

    context: CallContext = CallContext()
    after: Sequence[str] = ()
    #: What a schedule has in its ``locations`` and its ``start_time``.
    addressees: Mapping[str, str] = {}
    placed_at: float = 0.0

    def encode(self) -> bytes:
        """Give the bytes to append to a ``FunctionCall``. They replace an earlier note."""
        text = json.dumps([self.context.set_fields(), *self[1:]])
        encoded: bytes = wire.Note(text=text).SerializeToString()
        return encoded

    @staticmethod
    def of(call: bytes) -> "Note":
        """Read the note of a serialized ``FunctionCall``. A call without one gives an empty note."""
        try:
            context, *others = json.loads(wire.Note.FromString(call).text)
            return Note(_context_of(context), *others)
        except (ValueError, TypeError):
            return Note()
