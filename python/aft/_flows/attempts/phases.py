"""The states of an attempt."""

from __future__ import annotations

import enum


class Phase(enum.Enum):
    """The state of an attempt, as its client knows it. The values complete "the transaction ..."."""

    RUNNING = "is running"
    RETURNED = "has ended with its function"
    COMMITTED = "has committed"
    ABORTED = "was aborted"
    ENDING = "is committing or aborting, or was interrupted while it did"
    UNKNOWN = "has sent its commit, and the outcome is not known"
    HANDED_ON = "was handed on"


# A global name is found faster than the member of an enum.
RUNNING, ENDING, COMMITTED = Phase.RUNNING, Phase.ENDING, Phase.COMMITTED
