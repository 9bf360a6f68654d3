"""Lets a local sidecar renew a consumer's lease, and ends that.

A job that keeps Python's interpreter lock also keeps the client's own thread from renewing. The sidecar
renews until it gets a request that does not ask for it. So a consumer that stops renewing has to say so.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable

from aft import _telemetry
from aft._flows.base import retries
from aft._flows.requests.waiting import LAST_WORD_S, is_passing
from aft._protocol.flow import Request
from aft._transport.background import repeat_in_thread
from aft._transport.directory import CALL
from aft._transport.driver import Driver, Transport
from aft._transport.local import LocalTransport
from aft._wire import v1_pb2 as v1
from aft.errors import AftError, SidecarUnavailable

END_PAUSE_S = 1.0
"""The pause between two tries to end the renewals, in seconds."""


class SidecarRenewals:
    """Knows whether the sidecar renews. It has no reference to its consumer, and so can outlive it."""

    def __init__(self, transport: Transport, plain: v1.Step) -> None:
        """``plain`` is a request of the consumer that reports and takes nothing."""
        self._directory = transport.directory if isinstance(transport, LocalTransport) else None
        self._plain = plain
        self._is_on = False

    def ask_in(self, step: v1.Step) -> None:
        """Let a request begin or continue the renewals."""
        if self._directory is not None:
            step.consume.renews_while_running = self._is_on = True

    def note_reply_to(self, step: v1.Step) -> None:
        """Note that the sidecar has taken a request."""
        self._is_on = step.consume.renews_while_running

    def end(self, holding: Iterable[str] = ()) -> float | None:
        """Try to end the renewals. Gives the pause before the next try, or ``None``."""
        if not self._is_on or self._directory is None:
            return None
        self._is_on, request = False, Request(steps=[self._plain])
        request.steps[0].consume.holding.extend(holding)
        # The client may be closed, and this request must start no child of `aft.start`.
        with contextlib.closing(LocalTransport(self._directory)) as transport:
            try:
                Driver(transport).drive(retries.ask(request, LAST_WORD_S))
            except AftError as error:
                _telemetry.logger().info("a consumer cannot end its renewals: %s", error.message)
                # The renewals of a sidecar end with it.
                is_gone = isinstance(error, SidecarUnavailable) and self._directory.why_unreachable(CALL)
                if is_passing(error) and not is_gone:
                    self._is_on = True
                    return END_PAUSE_S
        return None

    def end_in_background(self) -> None:
        """End the renewals, if a consumer's last request has not."""
        if self._is_on:
            # Python starts no thread while it exits. The renewals end with the process.
            with contextlib.suppress(RuntimeError):
                repeat_in_thread(self.end, 0.0)
