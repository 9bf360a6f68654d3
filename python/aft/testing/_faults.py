"""Faults that tests can plan for the in-memory sidecar."""

from __future__ import annotations

import enum
from dataclasses import dataclass

from aft._requests import Kind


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

    kind: Kind
    fault: Fault
    times: int
    after: int

    def strikes(self, kind: Kind) -> bool:
        """Count a request. Returns whether the fault hits this request."""
        if kind is not self.kind or self.times == 0:
            return False
        if self.after > 0:
            self.after -= 1
            return False
        self.times -= 1
        return True
