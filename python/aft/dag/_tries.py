"""Chooses how the next try at a plan runs its functions, from the failure of the last try."""

from __future__ import annotations

import hashlib
import pickle

from aft._flows.retries import needs_serial_run
from aft.dag._tasks import Reads
from aft.errors import Conflict, TransactionAborted

_DISAGREEMENTS = ("fractured", "no_fit", "collected")
"""With these reasons, the functions have found no versions that fit together."""

DIGESTED_BYTES_MAX = 1 << 20
"""Larger arguments get no digest, so a plan that passes them by reference stays cheap."""


def reads_after(reads: Reads, error: BaseException | None, failures: int) -> Reads:
    """Give the reads of the next try. With ``"row"``, the functions run serially."""
    if reads == "row" or needs_serial_run(error):
        return "row"
    if isinstance(error, TransactionAborted) and error.reason in _DISAGREEMENTS:
        # After the first such failure, the sidecars keep old versions. Serial calls need not agree.
        return "moment" if failures == 1 else "row"
    # An update of a busy key always conflicts if it rests on the version from the plan's beginning.
    return "newest" if isinstance(error, Conflict) else reads


class _Digest:
    """A file that keeps only the hash of its bytes."""

    def __init__(self) -> None:
        self.hash = hashlib.sha256()
        self._size = 0

    def write(self, data: bytes, /) -> None:
        self._size += memoryview(data).nbytes
        if self._size > DIGESTED_BYTES_MAX:
            raise OverflowError
        self.hash.update(data)


def digest_of(arguments: object) -> bytes | None:
    """Give a digest that tells whether a function has changed its arguments, if there is one."""
    digest = _Digest()
    try:
        pickle.dump(arguments, digest, pickle.HIGHEST_PROTOCOL)
    except Exception:
        return None
    return digest.hash.digest()
