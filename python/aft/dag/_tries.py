"""Chooses how the next try at a plan runs its functions, from the failure of the last try."""

from __future__ import annotations

from aft._flows.base.retries import needs_serial_run
from aft.dag._tasks import Reads
from aft.errors import Conflict, TransactionAborted

_DISAGREEMENTS = ("fractured", "no_fit", "collected")
"""With these reasons, the functions have found no versions that fit together."""


def reads_after(reads: Reads, error: BaseException | None, failures: int) -> Reads:
    """Give the reads of the next try. With ``"row"``, the functions run serially."""
    if reads == "row" or needs_serial_run(error):
        return "row"
    if isinstance(error, TransactionAborted) and error.reason in _DISAGREEMENTS:
        # After the first such failure, the sidecars keep old versions. Serial calls need not agree.
        return "moment" if failures == 1 else "row"
    # An update of a busy key always conflicts if it rests on the version from the plan's beginning.
    return "newest" if isinstance(error, Conflict) else reads
