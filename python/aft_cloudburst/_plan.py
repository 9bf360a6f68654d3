"""What schedulers and executors tell each other about a DAG, inside Cloudburst's own messages."""

import hashlib
import json
from typing import Any, NamedTuple, Sequence

_PLAN_PREFIX = "aft1:"

#: The states of a `Handover`. At a join, the state that comes last in this list counts.
STATES = RUNNING, RETRY, FAILED, COMMITTED = "running", "retry", "failed", "committed"


def transaction_id(*parts: str) -> str:
    """Derive a transaction id that needs no escaping."""
    return "cloudburst-" + hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:32]


class Plan(NamedTuple):
    """How one call of a DAG runs as a transaction. The plan travels in ``DagSchedule.client_id``."""

    transaction_id: str = ""
    #: Whether the caller has chosen the id, and so may call again.
    is_repeatable: bool = False
    #: The sources that get the attempt from the first source.
    later_sources: Sequence[str] = ()
    #: The sinks that the last sink waits for. The last sink does not get their results.
    earlier_sinks: Sequence[str] = ()
    #: Why the DAG cannot run. Empty if it can.
    refusal: str = ""
    #: The number of tries that have failed.
    failures: int = 0
    #: When the first try failed, and when this try began, on the monotonic clock of the last sink. Valid
    #: after a failure.
    first_failed_at: float = 0.0
    began_at: float = 0.0

    def encode(self) -> str:
        return _PLAN_PREFIX + json.dumps(self._asdict())

    @staticmethod
    def decode(text: str) -> "Plan":
        """Read a plan. Any other text gives a plan that refuses the DAG."""
        try:
            if text.startswith(_PLAN_PREFIX):
                return Plan(**json.loads(text[len(_PLAN_PREFIX) :]))
        except (ValueError, TypeError):
            pass
        return Plan(refusal="start the scheduler with `python -m aft_cloudburst scheduler`, too")


class Handover(NamedTuple):
    """The state of the transaction after a function. It is the last argument of each trigger."""

    state: str
    #: The attempt, and the node on which the function ran. Valid in the state RUNNING.
    attempt: str = ""
    node: str = ""
    #: The reason of a failure, or the session token in the state COMMITTED.
    text: str = ""

    def append_to(self, trigger: Any) -> None:
        trigger.arguments.values.add(body=json.dumps(self._asdict()).encode())

    @staticmethod
    def of(trigger: Any) -> "Handover":
        """Read the handover of a trigger. A trigger without one gives the state FAILED."""
        try:
            return Handover(**json.loads(trigger.arguments.values[-1].body))
        except (IndexError, ValueError, TypeError):
            why = f"start the executor of {trigger.source} with `python -m aft_cloudburst executor`, too"
            return Handover(FAILED, text=why)
