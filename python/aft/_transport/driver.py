"""Runs flows for a blocking client, on any transport."""

from __future__ import annotations

import contextlib
import inspect
import os
import threading
import time
import weakref
from collections.abc import Callable, Iterable, Iterator
from typing import Any, TypeVar

from aft import _telemetry
from aft._functions.calls import call_function
from aft._protocol.encoding import Sendable
from aft._protocol.flow import Flow, Reply, Request, ShieldedError
from aft._protocol.sidecar import Sidecar
from aft._transport.background import Step, Stop, Waits, repeat_in_thread
from aft.errors import WrongType

T = TypeVar("T")


TURN_WAIT_S = 1.0
"""Longest wait for a turn, in seconds. So one update that hangs does not hold up the others."""


HELLO = Request(wants_limits=True, wants_id=True)
"""The first request to a sidecar. It changes nothing."""
_last_in_queue: dict[object, Any] = {}


class Transport(Sidecar):
    """Carries requests to a sidecar, and replies back, for any number of threads."""

    is_in_memory = False
    """Whether this is the fake, which has a method ``transact_in_loop`` for event loops."""

    clock_began_s: float | None = None
    """When the fake's clock began, in seconds since the Unix epoch. ``None`` for a real sidecar."""

    def sleep(self, seconds: float) -> None:
        """Let time pass for this sidecar, and block until then."""
        time.sleep(seconds)

    def transact(self, request: Sendable, within_s: float) -> Reply:
        """Send a request and wait for the reply.

        Raises ``SidecarAway`` if no reply comes and nothing took effect, else ``SidecarUnavailable``.
        """
        raise NotImplementedError

    def another(self) -> Transport:
        """Make a transport to the same sidecar, with connections of its own."""
        raise NotImplementedError

    def for_waiting(self) -> Transport:
        """Make a transport for one watch or waiter, which may share a socket with other waits."""
        return self.another()

    def interrupt(self) -> None:
        """Let the requests in progress fail, from any thread. Later requests connect again."""

    def repeat(
        self,
        method: Callable[[], Flow[float | None]],
        first_pause_s: float,
        last: Step = lambda: None,
    ) -> Stop:
        """Run a method's flow in the background, after each pause that it gives.

        The repetition ends with the method's object, so that a forgotten lease ends. ``last`` then takes
        the place of the method.
        """
        weak = weakref.WeakMethod(method)

        def step() -> float | None:
            alive = weak()
            return last() if alive is None else Driver(self).drive(alive())

        return self._repeat(step, first_pause_s)

    def _repeat(self, step: Step, first_pause_s: float) -> Stop:
        return repeat_in_thread(step, first_pause_s)

    def close(self) -> None:
        """Accept no more requests. Close the connections when their requests have ended."""


class Driver:
    """Performs the effects of flows, one after the other."""

    def __init__(self, transport: Transport, sleep: Callable[[float], None] = time.sleep) -> None:
        # The plug-in of pytest redirects the first.
        self.transport = self._own_transport = transport
        self._sleep = sleep
        self.waits = Waits()

    def __reduce__(self) -> tuple[Any, ...]:
        return Driver, (self.transport,)

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Load a pickle of 0.2.0."""
        Driver.__init__(self, state["exchange"])

    def drive(self, flow: Flow[T]) -> T:
        """Run a flow to its end and return its result."""
        answer: Any = None
        error: BaseException | None = None
        while True:
            try:
                effect = flow.send(answer) if error is None else flow.throw(error)
            except StopIteration as end:
                result: T = end.value
                return result
            except ShieldedError as shielded:
                raise shielded.error from None
            answer, error = None, None
            try:
                if isinstance(effect, tuple):
                    answer = self.transport.transact(effect[0], effect[1])
                elif callable(effect):
                    answer = call_function(effect)
                else:
                    self._sleep(effect)
            except BaseException as raised:
                error = raised

    drive_now = drive

    # The function of an `update`, and a signal handler, may use the transaction in the same thread.
    new_lock = staticmethod(threading.RLock)
    has_tasks = False

    def call_back(self, callbacks: Iterable[Callable[[], object]]) -> None:
        """Call the callbacks of a commit. Their errors are logged: the commit has succeeded."""
        for callback in callbacks:
            try:
                if inspect.iscoroutine(work := callback()):
                    work.close()
                    raise WrongType("the callback returned a coroutine, which has not run: use aft.aio")
            except Exception:
                _telemetry.report_failed_callback(callback)

    @contextlib.contextmanager
    def apart(self, may_share: bool = False) -> Iterator[Driver]:
        """Lend a driver with connections of its own, so that long waits hold up no other call."""
        transport = self.transport.for_waiting() if may_share else self.transport.another()
        own = Driver(transport, self._sleep)
        try:
            yield own
        finally:
            own.close()

    def close(self) -> None:
        """End the waits, and close the transport when no loop needs it."""
        self.waits.close(self._own_transport.close)


@contextlib.contextmanager
def turn(address: str, key: str, deadline_s: float) -> Iterator[float]:
    """Wait for this process's earlier updates of a key. Gives what is left of the deadline.

    Of several updates that run at once, only one commits, and the others have used the processor in
    vain. The sidecar still guards each commit, so a lost turn loses no update.
    """
    queue, began, own = (os.getpid(), address, key), time.monotonic(), threading.RLock()
    with own:
        try:
            previous = _last_in_queue.get(queue)
            _last_in_queue[queue] = own
            if previous is not None:
                previous.acquire(timeout=max(min(TURN_WAIT_S, deadline_s), 0))
            yield deadline_s - (time.monotonic() - began)
        finally:
            if _last_in_queue.get(queue) is own:
                _last_in_queue.pop(queue, None)


UNDO_S = 1.0
"""How long an interrupted beginning may take to abort its attempt, in seconds."""
