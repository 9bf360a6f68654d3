"""Sends the steps that wait in the sidecar, and repeats them while the sidecar or its store is away."""

from __future__ import annotations

import math
import sys
import time

from aft import _telemetry
from aft._flows.base import retries
from aft._flows.base.settings import Settings
from aft._protocol.flow import Flow, Poll, Reply, Request
from aft._transport.background import Stop, Waits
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
    """The time for which a user waits. One request waits for at most ``request_s``."""

    begins_again = False
    """Whether the wait outlasts any outage as it does a restart, and begins again after the outage."""

    event_s = math.inf
    """For how long the waiter has nothing to do by itself. No request waits for longer."""

    request_ms_min = 0
    """The shortest wait of a request, in milliseconds."""

    def __init__(self, settings: Settings, seconds: float, request_s: float = REQUEST_WAIT_S) -> None:
        self._clock = settings.clock
        self._seconds = seconds
        self._request_s = request_s
        self.begin()

    def begin(self) -> None:
        """Let the whole wait count from now."""
        self._until = self._clock() + self._seconds
        self._began_s = time.monotonic()

    @property
    def left_s(self) -> float:
        """The rest of the wait."""
        return max(self._until - self._clock(), 0.0)

    @property
    def request_ms(self) -> int:
        """How long the next request waits."""
        return max(
            math.ceil(min(self.left_s, self._request_s, self.event_s) * 1000), self.request_ms_min
        )

    def poll(self, seconds: float) -> Poll:
        """Make a pause in which the fake lets other threads and tasks act."""
        pause = Poll(min(seconds, self.left_s))
        pause.left_s, pause.began_s = self.left_s, self._began_s
        pause.event_s = self.event_s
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
        #: For how long the last request could wait, in seconds.
        self.waited_s = 0.0

    def ask(self, step: v1.Step, wait: Wait, interrupt: Stop | None = None) -> Flow[v1.StepResult]:
        """Take a step that has ``wait_ms``. An outage is outlasted until the end of ``wait``.

        Closing the client calls ``interrupt``, or else breaks the connection.
        """
        settings = self.settings
        restart_until = wait_until = None
        while True:
            try:
                reply = yield from self._send(step, wait.request_ms, interrupt)
            except AftError as error:
                if error.reason == "contended":
                    # No outage: other consumers of the group were faster, and the store works.
                    yield retries.poll_pause_s(settings.draw())
                    continue
                is_first, now_s = restart_until is None, settings.clock()
                if restart_until is None or wait_until is None:
                    restart_until, wait_until = now_s + settings.restart_deadline_s, now_s + wait.left_s
                is_like_restart = error.is_restart or wait.begins_again
                left_s = (max(wait_until, restart_until) if is_like_restart else wait_until) - now_s
                if not (is_passing(error) and left_s > 0) or _is_first_watch_refused(step, error):
                    raise
                if is_first:
                    _log_outage(self._what, error)
            else:
                if restart_until is not None:
                    _telemetry.logger().info("%s goes on", self._what)
                return reply.results[0]
            yield min(retries.poll_pause_s(settings.draw()), left_s)
            if wait.begins_again:
                wait.begin()

    def _send(self, step: v1.Step, wait_ms: int, interrupt: Stop | None) -> Flow[Reply]:
        getattr(step, str(step.WhichOneof("step"))).wait_ms = wait_ms
        request, session = Request(steps=[step]), self.settings.session
        if session.news is not session.seen:
            request.MergeFromString(session.fields(self.transport.is_local))
        self.sent_s, self.waited_s = self.settings.clock(), wait_ms / 1000
        with self.waits.interrupted_by(interrupt or self.transport.interrupt):
            if self.waits.is_closed:
                raise Closed
            try:
                return (yield from retries.ask(request, self.settings.deadline_s + self.waited_s))
            except (AftError, ValueError):
                # gRPC raises a `ValueError` for a channel that was closed just before the call.
                if self.waits.is_closed:
                    raise Closed from None
                raise
            except BaseException:
                # The thread that serves a cancelled task would go on waiting, and could take a message.
                if not self.transport.is_local:
                    self.transport.interrupt()
                raise

    def say_last(self, step: v1.Step) -> Flow[Reply | None]:
        """Take the step that ends a loop or a watch, also for a closed client."""
        # At its very end, Python drops open loops, and can neither import nor start a thread.
        if sys.is_finalizing():
            return None
        request = Request(steps=[step])
        try:
            return (yield from retries.ask(request, LAST_WORD_S))
        except (SidecarUnavailable, ValueError):
            if not self.waits.is_closed:
                raise
            # The interruption of the last wait may have hit this request.
            return (yield from retries.ask(request, LAST_WORD_S))

    def idle(self, wait: Wait) -> Flow[None]:
        """Pause after a reply without news. Only the fake needs that: its requests do not wait."""
        if self.transport.is_in_memory:
            yield wait.poll(REQUEST_WAIT_S)


def await_sidecar(
    settings: Settings, transport: Transport, waits: Waits, wait: Wait, what: str
) -> Flow[None]:
    """Greet the sidecar before a wait. A restart may take the whole wait, but no sidecar is an error."""
    until = settings.clock() + max(wait.left_s, settings.restart_deadline_s)
    has_waited = False
    while not transport.has_answered:
        try:
            yield from retries.ask(Request(wants_limits=True), settings.deadline_s)
            return
        except AftError as error:
            if waits.is_closed:
                raise Closed from None
            pause_s = retries.restart_pause_s(settings, error, until, has_waited=True)
            if not has_waited:
                _log_outage(what, error)
        has_waited = True
        yield pause_s


def _log_outage(what: str, error: AftError) -> None:
    _telemetry.logger().warning("%s waits for the sidecar: %s", what, error.message)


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
