"""The faults that a test can plan for the fake."""

from __future__ import annotations

import enum
from dataclasses import dataclass

from aft._wire import v1_pb2 as v1
from aft.testing._checks import Refusal

KINDS = ("start", "get", "put", "continue", "commit", "abort", "scan")
"""The kinds of part that a request can have."""


class Killed(BaseException):
    """Stands for the death of the process that runs the function.

    This is no ``Exception``, so the function under test does not handle its own death by accident.
    """


class Fault(enum.Enum):
    """What happens to a request."""

    ABORT = enum.auto()
    """The sidecar aborts the transaction and answers so."""

    CONFLICT = enum.auto()
    """Another transaction has changed a key, so the sidecar refuses the commit. Only for commits."""

    STORE_DOWN = enum.auto()
    """The sidecar cannot reach the store, and does nothing."""

    NO_SIDECAR = enum.auto()
    """No sidecar runs. The client notices at once."""

    RESTARTING = enum.auto()
    """The sidecar has ended, and the client expects the next one."""

    LOSE_REQUEST = enum.auto()
    """The request is lost."""

    LOSE_ANSWER = enum.auto()
    """The sidecar serves the request, and the answer is lost."""

    UNDECIDED = enum.auto()
    """The sidecar serves the request, and answers that the outcome is not known yet."""

    KILL = enum.auto()
    """The calling process dies before it sends the request."""


@dataclass
class Plan:
    """A planned fault: ``after`` requests of its kind succeed, then it hits ``times`` requests."""

    kind: str
    fault: Fault
    times: int
    after: int

    def strikes(self, kind: str) -> bool:
        """Count a request. Returns whether the fault hits this request."""
        if kind != self.kind or self.times == 0:
            return False
        if self.after > 0:
            self.after -= 1
            return False
        self.times -= 1
        return True


def refusal_of(fault: Fault | None, kind: str) -> Refusal | None:
    """Give the sidecar's answer to a part that a fault keeps it from serving."""
    why = "planned by the test"
    if fault is Fault.STORE_DOWN and kind == "commit":
        # The sidecar cannot know whether the store has taken the commit.
        return Refusal("OUTCOME_UNKNOWN", "", why, state=v1.STATE_UNKNOWN)
    if fault is Fault.STORE_DOWN:
        return Refusal("STORE_UNAVAILABLE", "", why)
    if fault in (Fault.ABORT, Fault.CONFLICT):
        return Refusal(
            "ABORTED" if fault is Fault.ABORT else "CONFLICT", "", why, state=v1.STATE_ABORTED
        )
    return None
