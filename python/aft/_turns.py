# Generated from aio/_turns.py by tools/generate_blocking.py. Do not edit.
"""Lets the updates of one key in this process run one after the other, in the order of their arrival.

Of several updates that run at once, only one commits, and the others have used the processor in vain.
The queue only saves this work. The sidecar still guards each commit, so a lost turn loses no update.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator

from aft import _wait

TURN_WAIT_S = 1.0
"""Longest wait for a turn, in seconds. So one update that hangs does not hold up the others."""

_last_in_queue: dict[object, _wait.Lock] = {}


@contextlib.contextmanager
def turn(address: object, key: str, deadline_s: float) -> Iterator[float]:
    """Wait for the earlier updates of a key on a sidecar. Gives what is left of the deadline."""
    queue, began = (_wait.lock_domain(), address, key), time.monotonic()
    own = _wait.Lock()
    own.acquire()
    try:
        previous = _last_in_queue.get(queue)
        _last_in_queue[queue] = own
        if previous is not None:
            _wait.acquire(previous, began + min(TURN_WAIT_S, deadline_s))
        yield deadline_s - (time.monotonic() - began)
    finally:
        own.release()
        if _last_in_queue.get(queue) is own:
            _last_in_queue.pop(queue, None)
