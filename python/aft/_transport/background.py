"""What goes on beside a client's calls: renewals of leases, and requests that wait for long."""

from __future__ import annotations

import contextlib
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from typing import Protocol, TypeAlias

from aft import _telemetry
from aft._process import pid

Step: TypeAlias = Callable[[], "float | None"]
"""Does some work, and gives the pause before its next call, in seconds. ``None`` ends the repetition."""

Stop: TypeAlias = Callable[[], object]

INTERRUPT_PAUSE_S = 0.05
"""Pause between two interruptions of the waits of a closed client."""


def repeat_in_thread(step: Step, first_pause_s: float) -> Stop:
    """Call a step again and again. A thread goes on while the user's code blocks an event loop."""
    stopped = threading.Event()

    def repeat() -> None:
        pause_s: float | None = first_pause_s
        try:
            while pause_s is not None and not stopped.wait(pause_s):
                pause_s = step()
        except Exception:
            _telemetry.logger().exception("the background work of a client has failed")

    threading.Thread(target=repeat, name="aft-background", daemon=True).start()
    return stopped.set


def present_worker() -> tuple[int, int]:
    """Name the thread and the task that run this code."""
    task = None
    # Most blocking programs never import asyncio.
    if (asyncio := sys.modules.get("asyncio")) is not None:
        with contextlib.suppress(RuntimeError, AttributeError):
            task = asyncio.current_task()
    return threading.get_ident(), id(task)


class Holding(Protocol):
    """A loop that holds messages."""

    def forget(self, receipt: str, is_confirmed: bool) -> None:
        """Learn that the program ends a delivery: before the request, and after its success."""


class Use:
    """Keeps a closed client working, for a loop whose jobs still run."""

    def __init__(self, loop: Holding, is_pool: bool = False) -> None:
        self.loop = weakref.ref(loop)
        #: Whether any thread or task may run a job of the loop.
        self.is_pool = is_pool
        #: The loop, if its jobs outlive its iterator.
        self.kept: Holding | None = None
        self.note_worker()

    def note_worker(self) -> None:
        """Note who runs the loop."""
        self.worker = pid(), *present_worker()


class Waits:
    """The long waits of a client, which end when it closes. No lock: a signal handler may close it."""

    def __init__(self, are_of_jobs: bool = False) -> None:
        self.is_closed = False
        #: The waits that end only with the last job.
        self._of_jobs = None if are_of_jobs else Waits(are_of_jobs=True)
        #: What interrupts each wait, with the process that waits.
        self._interrupts: dict[Stop, int] = {}
        self.uses: dict[Use, None] = {}
        #: What closes the client's transport, while that waits for the uses.
        self._closings: list[Stop] = []

    def _own_uses(self) -> list[Use]:
        return [use for use in self.uses.copy() if use.worker[0] == pid() and use.loop() is not None]

    def loops(self) -> list[Holding]:
        """List the loops of this process."""
        return [loop for use in self._own_uses() if (loop := use.loop()) is not None]

    def end_use(self, use: Use) -> None:
        """Note that a loop no longer needs the client."""
        self.uses.pop(use, None)
        self._close_if_unused()

    def end_uses_here(self) -> None:
        """Give up the loops of this thread or task. It leaves the client's block, so it runs no job."""
        here = pid(), *present_worker()
        for use in [one for one in self._own_uses() if one.worker == here]:
            # A pool that `close` has ended keeps the client for the jobs in other threads.
            if not (self.is_closed and use.kept):
                self.uses.pop(use, None)

    def for_job(self) -> Waits:
        """Give the waits for a lock. Closing the client does not end those of a running job."""
        here = pid(), *present_worker()
        is_job = any(self.is_closed or use.is_pool or use.worker == here for use in self._own_uses())
        return self._of_jobs if is_job and self._of_jobs else self

    def _close_if_unused(self) -> None:
        if self._closings and not self._own_uses():
            # Another thread may have been faster.
            with contextlib.suppress(IndexError):
                closing = self._closings.pop()
                if self._of_jobs:
                    self._of_jobs.close(lambda: None)
                closing()

    @contextlib.contextmanager
    def interrupted_by(self, interrupt: Stop) -> Iterator[None]:
        """Let `close` call a function while the block runs."""
        self._interrupts[interrupt] = pid()
        try:
            yield
        finally:
            self._interrupts.pop(interrupt, None)

    def close(self, closing: Stop) -> None:
        """End the waits of this process. Call ``closing`` as soon as no loop needs the client."""
        self.is_closed = True
        self._closings[:] = [closing]
        if self._interrupt_all():
            # Python starts no thread while it exits.
            with contextlib.suppress(RuntimeError):
                repeat_in_thread(self._interrupt_again, INTERRUPT_PAUSE_S)
        self._close_if_unused()

    def _interrupt_all(self) -> bool:
        own = [interrupt for interrupt, owner in self._interrupts.copy().items() if owner == pid()]
        for interrupt in own:
            interrupt()
        return bool(own)

    def _interrupt_again(self) -> float | None:
        """Interrupt the requests that had not connected yet at the last interruption."""
        return INTERRUPT_PAUSE_S if self._interrupt_all() else None


class InnerWaits(Waits):
    """The waits of a worker, which can end before those of its client. Its loops are the client's."""

    def __init__(self, outer: Waits) -> None:
        super().__init__()
        self._outer = outer
        self.uses = outer.uses

    def end_use(self, use: Use) -> None:
        self._outer.end_use(use)
