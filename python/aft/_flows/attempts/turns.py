"""Lets the nested calls of an attempt take turns, so that they act as if one came after the other.

A call waits only for the calls with the same parent, so deeper nesting cannot block itself. Calls may
also wait for each other, as a producer and a consumer do. So each wait for a turn has an end. Calls that
overlap then must be serializable: otherwise the attempt does not commit.

Threads and tasks share one queue, so a call polls.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Collection
from contextvars import ContextVar

from aft._flows.attempts.precedence import Precedence, Use, Vertex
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


class Siblings:
    """The nested calls with one parent."""

    def __init__(self) -> None:
        self.queue: list[NestedCall] = []
        self.running = 0
        self.precedence = Precedence()


class NestedCall:
    """A nested call, from its place in a queue until its end."""

    def __init__(self, siblings: Siblings) -> None:
        self.siblings = siblings
        self.children = Siblings()
        self.began_s = float("inf")
        #: The call in the precedence graph of its siblings, once it has begun.
        self.vertex: Vertex | None = None


class Turns:
    """The nested calls of one attempt."""

    def __init__(self) -> None:
        self._outermost = Siblings()
        self._calls: set[NestedCall] = set()
        # A signal handler may use the attempt while the interrupted thread holds the lock.
        self._lock = threading.RLock()

    def line_up(self) -> NestedCall:
        """Give a new call the last place behind its siblings. `leave` must follow."""
        around = self._around()
        call = NestedCall(around[-1][0].children if around else self._outermost)
        self._calls.add(call)
        call.siblings.queue.append(call)
        return call

    def wait(self, call: NestedCall, turn_timeout_s: float) -> Flow[None]:
        """Wait for the earlier calls. ``turn_timeout_s`` extends the usual limits."""
        siblings, until = call.siblings, time.monotonic() + max(WAIT_MAX_S, turn_timeout_s)
        while place := siblings.queue.index(call):
            if time.monotonic() >= min(until, siblings.queue[0].began_s + max(TURN_S, turn_timeout_s)):
                break
            yield Poll(min(place * PAUSE_S, PAUSE_MAX_S))
        call.began_s = time.monotonic()
        with self._lock:
            siblings.running += 1
            call.vertex = siblings.precedence.begin()

    def leave(self, call: NestedCall) -> None:
        """End the turn of a call, or its wait."""
        siblings = call.siblings
        with self._lock:
            self._calls.remove(call)
            if call.vertex is not None:
                siblings.precedence.end(call.vertex)
                siblings.running -= 1
            if not siblings.running:
                # All later calls follow all earlier ones, so no cycle can have both.
                siblings.precedence = Precedence()
        siblings.queue.remove(call)

    def note_uses(self, keys: Collection[str], kind: Use) -> str | None:
        """Note that the present code uses keys. Gives a key after which no order of the calls fits."""
        with self._lock:
            for call, vertex in self._around():
                for key in keys:
                    if call.siblings.precedence.use(vertex, key, kind):
                        return key
        return None

    def note_listing(self, has_key: Callable[[str], bool]) -> list[str]:
        """Note that the present code lists a range. Gives the keys in it that nested calls have used."""
        with self._lock:
            graphs = [(call.siblings.precedence, vertex) for call, vertex in self._around()]
            return [key for graph, vertex in graphs for key in graph.list_range(vertex, has_key)]

    def _around(self) -> list[tuple[NestedCall, Vertex]]:
        """List the running calls of this attempt in which the present code runs.

        A thread without the context may work for any of the calls, so it belongs to none.
        """
        calls = nested_calls.get()
        return [(call, call.vertex) for call in calls if call in self._calls and call.vertex is not None]
