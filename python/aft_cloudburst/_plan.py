"""What schedulers and executors tell each other about a call, inside Cloudburst's own messages."""

import functools
import hashlib
import json
import pickle
import time
from typing import Any, Mapping, NamedTuple, Optional, Sequence

from . import _messages as wire
from ._retries import pause_s

_PLAN_PREFIX, _HANDOVER_PREFIX = "aft2:", b"aft4:"
#: The newest protocol of pickle that Python 3.6 knows.
_PICKLE = 4

#: The source of the trigger that starts a source of a DAG.
BEGIN = "BEGIN"
#: The states of a `Handover`. At a join, the state that comes last in this list counts.
STATES = "running", "skipped", "retry", "failed", "committed"
RUNNING, SKIPPED, RETRY, FAILED, COMMITTED = STATES


def transaction_id(*parts: str) -> str:
    """Derive a transaction id that needs no escaping. Release 0.2.0 has begun with the same id."""
    return f"cloudburst-{hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:32]}-0"


class Plan(NamedTuple):
    """How one try of a call runs. The plan of a DAG travels in ``DagSchedule.client_id``."""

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
    #: The direct response of that try, if the store lacks it.
    unsent_result: Optional[str] = None
    #: The functions that run for each predecessor, until their result is valid.
    conditional: Sequence[str] = ()

    @property
    def name(self) -> str:
        """The transaction id, without the number that `transaction_id` has appended."""
        return self.transaction_id.rpartition("-")[0] if self.fingerprint else self.transaction_id

    @property
    def may_use_copies(self) -> bool:
        """Whether the call may go on from the token of an executor's copies, which other calls share."""
        return not (self.transaction_id or self.has_branches or self.failures)

    def encode(self) -> str:
        return _PLAN_PREFIX + json.dumps(self)

    @staticmethod
    @functools.lru_cache(maxsize=64)
    def decode(text: str) -> Optional["Plan"]:
        """Read a plan. Returns ``None`` for any other text."""
        try:
            if text.startswith(_PLAN_PREFIX):
                return Plan(*json.loads(text[len(_PLAN_PREFIX) :]))
        except (ValueError, TypeError):
            pass
        return None

    def next_try(self, deadline_s: float) -> Optional["Plan"]:
        """Plan the try after this one. Returns ``None`` if the time is over."""
        now = time.time()
        first_failed_at, began_at = (
            (self.first_failed_at, self.began_at) if self.failures else (now, now)
        )
        left_s = first_failed_at + deadline_s - now
        if left_s <= 0:
            return None
        failures = self.failures + 1
        pause = min(pause_s(failures, now - began_at), left_s)
        return self._replace(
            failures=failures, first_failed_at=first_failed_at, began_at=now + pause, pause_s=pause
        )

    def giving_up(self, why: str) -> str:
        """Word the error after the last try."""
        return f"gave up after {self.failures + 1} tries: {why}"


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

    def append_to(self, trigger: Any) -> None:
        trigger.arguments.values.add(body=_HANDOVER_PREFIX + pickle.dumps(tuple(self), _PICKLE))

    @staticmethod
    def of(trigger: Any) -> "Handover":
        """Read the handover of a trigger. A trigger without one gives the state FAILED."""
        values = trigger.arguments.values
        body = values[-1].body if values else b""
        if body.startswith(_HANDOVER_PREFIX):
            # Cloudburst unpickles each other argument of the trigger, too.
            return Handover(*pickle.loads(body[len(_HANDOVER_PREFIX) :]))
        why = f"start the executor of {trigger.source} with `python -m aft_cloudburst executor`, too"
        return Handover(FAILED, text=why)


class Note(NamedTuple):
    """The plan and the session tokens of the call of a single function."""

    plan: Plan = Plan()
    after: Sequence[str] = ()

    def encode(self) -> bytes:
        """Give the bytes to append to a ``FunctionCall``. They replace an earlier note."""
        encoded: bytes = wire.Note(text=json.dumps(self)).SerializeToString()
        return encoded

    @staticmethod
    def of(call: bytes) -> "Note":
        """Read the note of a serialized ``FunctionCall``. A call without one gives an empty note."""
        try:
            plan, after = json.loads(wire.Note.FromString(call).text)
            return Note(Plan(*plan), after)
        except (ValueError, TypeError):
            return Note()
