"""Sends the steps that wait in the sidecar, and repeats them while the sidecar or its store is away."""

from __future__ import annotations

import math
import time

from aft import _telemetry
from aft._flows import retries
from aft._flows.settings import Settings
from aft._protocol.flow import Flow, Poll, Reply, Request
from aft._transport.background import Waits
from aft._transport.driver import Transport
from aft._wire import v1_pb2 as v1
from aft.errors import (
    AftError,
    InvalidRequest,
    OutcomeUnknown,
    RetryableError,
    SidecarUnavailable,
    WrongType,
    quoted,
)

REQUEST_WAIT_S = 5.0
"""How long one request waits in the sidecar, in seconds."""

LAST_WORD_S = 2.0
"""How long a loop or a wait that ends tries to tell the sidecar, in seconds."""


class Closed(Exception):
    """The client was closed during a wait."""


class Wait:
    """The time for which a user waits."""

    def __init__(self, settings: Settings, seconds: float) -> None:
        self._clock = settings.clock
        self._until = settings.clock() + seconds
        self._began_s = time.monotonic()

    @property
    def left_s(self) -> float:
        """The rest of the wait."""
        return max(self._until - self._clock(), 0.0)

    @property
    def request_ms(self) -> int:
        """How long the next request waits."""
        return math.ceil(min(self.left_s, REQUEST_WAIT_S) * 1000)

    def poll(self, seconds: float) -> Poll:
        """Make the pause before the next request to a sidecar that cannot wait."""
        pause = Poll(min(seconds, self.left_s))
        pause.left_s, pause.began_s = self.left_s, self._began_s
        return pause


class Line:
    """The way of one loop or lock to the sidecar. ``what`` names its user in the log."""

    def __init__(self, settings: Settings, transport: Transport, waits: Waits, what: str) -> None:
        self.settings = settings
        self.transport = transport
        self.waits = waits
        self._what = what
        #: When the last request was sent.
        self.sent_s = 0.0

    def ask(self, step: v1.Step, wait: Wait, waits_ms: int) -> Flow[v1.StepResult]:
        """Take a step that waits for ``waits_ms``. An outage is outlasted until the end of ``wait``."""
        settings, has_failed = self.settings, False
        restart_until = math.inf
        while True:
            try:
                reply = yield from self._send(step, waits_ms)
            except AftError as error:
                if not has_failed:
                    restart_until = settings.clock() + settings.restart_deadline_s
                left_s = max(wait.left_s, restart_until - settings.clock() if error.is_restart else 0)
                if not (is_passing(error) and left_s > 0) or _is_first_watch_refused(step, error):
                    raise
                if not has_failed:
                    _telemetry.logger().warning(
                        "%s waits for the sidecar: %s", self._what, error.message
                    )
                has_failed = True
            else:
                if has_failed:
                    _telemetry.logger().info("%s goes on", self._what)
                return reply.results[0]
            yield min(retries.poll_pause_s(settings.draw()), left_s)

    def _send(self, step: v1.Step, waits_ms: int) -> Flow[Reply]:
        request, session = Request(steps=[step]), self.settings.session
        if session.news is not session.seen:
            request.MergeFromString(session.fields(self.transport.is_local))
        with self.waits.interrupted_by(self.transport.interrupt):
            if self.waits.is_closed:
                raise Closed
            self.sent_s = self.settings.clock()
            try:
                return (yield from retries.ask(request, self.settings.deadline_s + waits_ms / 1000))
            except (AftError, ValueError):
                # gRPC raises a `ValueError` for a channel that was closed just before the call.
                if self.waits.is_closed:
                    raise Closed from None
                raise

    def idle(self, wait: Wait) -> Flow[None]:
        """Pause after a reply without news. Only the fake needs that: its requests do not wait."""
        if self.transport.is_in_memory:
            yield wait.poll(REQUEST_WAIT_S)


def is_passing(error: AftError) -> bool:
    """Whether a step that may be repeated can succeed later."""
    return isinstance(error, (RetryableError, SidecarUnavailable, OutcomeUnknown))


def _is_first_watch_refused(step: v1.Step, error: AftError) -> bool:
    return error.reason == "too_many_watches" and not step.watch.cursor


def checked_seconds(seconds: float, name: str, least: float, most: float = math.inf) -> float:
    """Return an option that is a duration, or raise."""
    if isinstance(seconds, bool) or not isinstance(seconds, (int, float)):
        raise WrongType(f"{name} must be a number of seconds, not {quoted(seconds)}")
    # Written so that NaN is refused, too.
    if not least <= seconds <= most:
        bounds = f"at least {least:g}" if most == math.inf else f"from {least:g} to {most:.0f}"
        raise InvalidRequest(f"{name} is {seconds}, and must be {bounds} seconds")
    return seconds


def check_is_open(waits: Waits) -> None:
    """Refuse to begin a wait for a closed client."""
    if waits.is_closed:
        raise InvalidRequest("the client is closed")
