"""Lets the nested calls of an attempt take turns, so that they act as if one came after the other.

A call waits only for the calls with the same parent, so deeper nesting cannot block itself. Calls may
also wait for each other, as a producer and a consumer do. So each wait for a turn has an end. Calls that
overlap then must lose no update: otherwise the attempt does not commit.

Threads and tasks share one queue, so a call polls. Each change is one operation of a list or a dict.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from contextvars import ContextVar

from aft._protocol.flow import Flow, Poll

TURN_S = 1.0
"""How long a nested call keeps the later ones waiting, in seconds."""

WAIT_MAX_S = 10.0
"""The longest wait for a turn, in seconds. Many slow calls must not use up the attempt's lifetime."""

PAUSE_S = 0.0002
"""The pause between two looks at the queue, for each earlier call, in seconds."""

PAUSE_MAX_S = 0.1

nested_calls: ContextVar[tuple[NestedCall, ...]] = ContextVar("aft_nested_calls", default=())
"""The nested calls in which the present code runs, the outermost first."""


class NestedCall:
    """A nested call, from its place in a queue until its end."""

    def __init__(self, queue: list[NestedCall]) -> None:
        self.queue = queue
        #: The queue of the calls that are nested in this call.
        self.children: list[NestedCall] = []
        self.began_s = float("inf")
        #: Says of each key that the call has read whether another nested call has written it since.
        self.is_outdated: dict[str, bool] = {}

    def wait(self, patience_s: float) -> Flow[None]:
        """Wait for the earlier calls. ``patience_s`` extends the usual limits."""
        until = time.monotonic() + max(WAIT_MAX_S, patience_s)
        while place := self.queue.index(self):
            if time.monotonic() >= min(until, self.queue[0].began_s + max(TURN_S, patience_s)):
                break
            yield Poll(min(place * PAUSE_S, PAUSE_MAX_S))
        self.began_s = time.monotonic()


class Turns:
    """The nested calls of one attempt."""

    def __init__(self) -> None:
        self._queue: list[NestedCall] = []
        self._calls: dict[NestedCall, None] = {}

    def line_up(self) -> NestedCall:
        """Give a new call the last place behind its siblings. `leave` must follow."""
        around = self._around()
        call = NestedCall(around[-1].children if around else self._queue)
        self._calls[call] = None
        call.queue.append(call)
        return call

    def leave(self, call: NestedCall) -> None:
        """End the turn of a call, or its wait."""
        call.queue.remove(call)
        del self._calls[call]

    def note_reads(self, keys: Iterable[str]) -> None:
        """Note that the present code has read keys."""
        current = dict.fromkeys(keys, False)
        for call in self._around():
            call.is_outdated.update(current)

    def note_write(self, key: str) -> bool:
        """Note that the present code writes a key. Returns whether this loses another call's update."""
        around = self._around()
        if not around:
            # A thread without the context may work for any of the calls.
            return False
        for call in self._calls.copy():
            if key in call.is_outdated and call not in around:
                call.is_outdated[key] = True
        return any(call.is_outdated.get(key) for call in around)

    def _around(self) -> list[NestedCall]:
        """List the running calls of this attempt in which the present code runs."""
        return [call for call in nested_calls.get() if call in self._calls]
