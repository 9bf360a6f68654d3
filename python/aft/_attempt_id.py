"""Attempt ids, with the facts that their text does not tell."""

from __future__ import annotations

import os

from aft import _traceparent
from aft.ids import id_of_attempt


class AttemptId(str):
    """An attempt id, as held by the process that began or continued the attempt."""

    transaction_id: str | None
    """The transaction id. The text of an attempt id does not tell a long transaction id."""

    traceparent: str = ""
    """The span below which the sidecar's spans belong, as W3C's header. Empty without OpenTelemetry."""

    branch: int = 0
    """Tells the requests of this function from those of parallel functions. 0 in the first function."""

    _pid: int

    def __new__(cls, text: str, transaction_id: str | None) -> AttemptId:
        """Note the transaction id and the current process."""
        attempt = super().__new__(cls, text)
        attempt.transaction_id = transaction_id
        attempt._pid = os.getpid()
        return attempt

    def __reduce__(self) -> tuple[type[str], tuple[str]]:
        """Pickle as plain text: the other facts hold in this process only."""
        return str, (str(self),)

    @property
    def is_of_this_process(self) -> bool:
        """Whether this process may continue the attempt. A process forked from this one may not."""
        return self._pid == os.getpid()


def transaction_id_of(attempt: str | None) -> str | None:
    """Give the transaction id of an attempt, if it is known."""
    if attempt is None:
        return None
    return attempt.transaction_id if isinstance(attempt, AttemptId) else id_of_attempt(attempt)


def traceparent_of(attempt: str | None) -> str:
    """Give the traceparent of an attempt, or the current one for a request without a transaction."""
    if attempt is None:
        return _traceparent.current()
    return attempt.traceparent if isinstance(attempt, AttemptId) else ""


def branch_of(attempt: str | None) -> int:
    """Give the number by which the requests of an attempt name their branch, or 0."""
    return attempt.branch if isinstance(attempt, AttemptId) else 0


def new_branch() -> int:
    """Choose the number of a branch. The system's random bytes differ in forked processes, too."""
    return int.from_bytes(os.urandom(8), "big") | 1 << 63
