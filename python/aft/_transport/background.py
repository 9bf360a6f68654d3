"""What goes on beside a client's calls: renewals of leases, and requests that wait for long."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator
from typing import TypeAlias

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


class Waits:
    """The long waits of a client, which end when it closes. No lock: a signal handler may close it."""

    def __init__(self) -> None:
        self.is_closed = False
        #: What interrupts each wait, with the process that waits.
        self._interrupts: dict[Stop, int] = {}

    @contextlib.contextmanager
    def interrupted_by(self, interrupt: Stop) -> Iterator[None]:
        """Let `close` call a function while the block runs."""
        self._interrupts[interrupt] = pid()
        try:
            yield
        finally:
            self._interrupts.pop(interrupt, None)

    def close(self) -> None:
        """End the waits of this process."""
        self.is_closed = True
        if self._interrupt_all():
            # Python starts no thread while it exits.
            with contextlib.suppress(RuntimeError):
                repeat_in_thread(self._interrupt_again, INTERRUPT_PAUSE_S)

    def _interrupt_all(self) -> bool:
        own = [interrupt for interrupt, owner in self._interrupts.copy().items() if owner == pid()]
        for interrupt in own:
            interrupt()
        return bool(own)

    def _interrupt_again(self) -> float | None:
        """Interrupt the requests that had not connected yet at the last interruption."""
        return INTERRUPT_PAUSE_S if self._interrupt_all() else None
