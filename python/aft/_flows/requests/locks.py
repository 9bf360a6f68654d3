"""Takes a lock, renews its lease, and releases it."""

from __future__ import annotations

import contextlib
import math
import os
from dataclasses import dataclass

from aft import _telemetry
from aft._flows.base import retries
from aft._flows.base.settings import Settings
from aft._flows.requests import autocommit
from aft._flows.requests.waiting import LAST_WORD_S, Closed, Line, Wait, is_passing
from aft._moved import pickled_in
from aft._process import pid
from aft._protocol.arguments import checked_name
from aft._protocol.flow import Flow, Request
from aft._transport.background import Stop, repeat_in_thread
from aft._transport.driver import Driver, Transport
from aft._wire import v1_pb2 as v1
from aft.errors import AftError, InvalidRequest, LockHeld, LockLost, quoted

TTL_S = (0.1, 86_400)
"""The shortest and the longest lease, in seconds."""

LOCAL_REQUEST_WAIT_S = 30.0
"""How long a request waits in a local sidecar, in seconds. Each request changes the lock's record."""


@pickled_in("aft._flows.locks")
@dataclass(frozen=True)
class LockStatus:
    """A lock as the store has it now."""

    name: str

    token: int | None
    """The fencing token of the holder; ``None`` if the lock is free."""

    lease: float
    """In how many seconds the holder's lease ends, unless it is renewed. 0 if the lock is free."""

    waiters: int
    """The number of those who wait for the lock."""

    @property
    def held(self) -> bool:
        """Whether the lock has a holder."""
        return self.token is not None


def lock_status(settings: Settings, transport: Transport, name: str) -> Flow[LockStatus]:
    """Look at a lock."""
    request = Request(steps=[v1.Step(locks=v1.Locks(name=checked_name(name, "name")))])
    reply = yield from autocommit.read(settings, transport, request.SerializeToString(), False)
    told = reply.results[0].locks[0]
    return LockStatus(told.name, told.token or None, told.lease_left_ms / 1000, told.waiters)


class Holder:
    """One use of a lock, from its first request to its release."""

    def __init__(self, settings: Settings, name: str, ttl_s: float) -> None:
        self._settings = settings
        self._pid = pid()
        self._acquire = v1.Acquire(
            name=name, holder=os.urandom(16).hex(), ttl_ms=math.ceil(ttl_s * 1000)
        )
        self._valid_until = -math.inf
        self._renew_at = 0.0
        self._is_lost = False
        self._is_released = False
        self._stop: Stop | None = None
        self.name = name
        self.what = f"the lock {quoted(name)}"

    @property
    def token(self) -> int:
        """The token of the lease. 0 until the lock is taken."""
        return self._acquire.token

    @property
    def is_lost(self) -> bool:
        """Whether the lease has ended before the release. Once this was true, it stays true."""
        if not self._is_released and self._settings.clock() >= self._valid_until:
            self._is_lost = True
        return self._is_lost

    @property
    def fence(self) -> bytes:
        """The step that lets a transaction commit only for this holder."""
        step = v1.Step(fence=v1.Fence(name=self.name, token=self.token))
        return Request(steps=[step]).SerializeToString()

    def note_failure(self, error: LockLost) -> None:
        """Learn from a transaction that the lock is lost. It may have had several locks."""
        if error.key and self.name.startswith(error.key):
            self._is_lost = True

    def take_if_free(self, transport: Transport, wait: Wait) -> Flow[bool]:
        """Make the first request, which needs no connection of its own. It hardly waits."""
        settings = self._settings
        yield from retries.greet(settings, transport)
        self._acquire.wait_ms = min(wait.request_ms, 1)
        sent_s = settings.clock()
        try:
            reply = yield from retries.ask(self._request(), settings.deadline_s)
        except AftError as error:
            if is_passing(error):
                return False
            raise
        return self._note_lease(reply.results[0], sent_s)

    def wait_for_turn(self, line: Line, wait: Wait) -> Flow[None]:
        """Ask until the holder has the lock. At the end of the wait, the sidecar refuses."""
        while True:
            try:
                result = yield from line.ask(v1.Step(acquire=self._acquire), wait)
            except Closed:
                raise InvalidRequest(f"the client was closed while it waited for {self.what}") from None
            if self._note_lease(result, line.sent_s):
                return
            yield from line.idle(wait)

    def _request(self) -> Request:
        return Request(steps=[v1.Step(acquire=self._acquire)])

    def _note_lease(self, result: v1.StepResult, sent_s: float) -> bool:
        """Take the lease of a result, unless there is none, or it has ended on its way."""
        valid_until = sent_s + result.lease.valid_ms / 1000
        if not result.HasField("lease") or self._settings.clock() >= valid_until:
            return False
        self._valid_until = valid_until
        self._renew_at = sent_s + result.lease.renew_ms / 1000
        self._acquire.token, self._acquire.wait_ms = result.lease.token, 0
        self._settings.session.note_check()
        return True

    def keep(self, transport: Transport) -> None:
        """Renew the lease in the background until `release`."""
        self._stop = transport.repeat(self._renew, self._renewal_in_s())

    def _renewal_in_s(self) -> float:
        return max(self._renew_at - self._settings.clock(), 0.0)

    def _renew(self) -> Flow[float | None]:
        settings, ttl_s = self._settings, self._acquire.ttl_ms / 1000
        if self._is_lost:
            return None
        sent_s = settings.clock()
        try:
            reply = yield from retries.ask(self._request(), min(settings.deadline_s, ttl_s))
            self._note_lease(reply.results[0], sent_s)
        except AftError as error:
            if self._is_released:
                return None
            if is_passing(error) and not self.is_lost:
                return min(retries.poll_pause_s(settings.draw()), ttl_s / 10)
            self._is_lost = True
            _telemetry.logger().warning("%s is lost: %s", self.what, error.message)
            return None
        return self._renewal_in_s()

    def give_up(self, error: BaseException) -> Flow[None]:
        """Leave the waiters after an error. The last request may also have taken the lock."""
        if not isinstance(error, LockHeld):
            yield from self.release()

    def release(self, *, is_awaited: bool = True) -> Flow[None]:
        """Release the lock. A failure is only logged, because the lease ends by itself."""
        settings = self._settings
        # A forked process has neither the lock nor the thread that renews it.
        if self._pid != pid():
            return
        self._is_lost, self._is_released = self.is_lost, True
        if self._stop is not None:
            self._stop()
        # Without a token, a request for the lock may still be on its way.
        release = v1.Release(name=self.name, holder=self._acquire.holder, gives_up=not self.token)
        request = Request(steps=[v1.Step(release=release)])
        within_s = settings.deadline_s if self.token or not is_awaited else LAST_WORD_S
        until = settings.clock() + settings.restart_deadline_s
        # A cancelled waiter may hold the lock without knowing its lease.
        if self.token or is_awaited:
            until = min(self._valid_until, until)
        while True:
            try:
                yield from retries.ask(request, within_s)
                return
            except AftError as error:
                # The next holder would wait for the rest of the lease, so a short outage is outlasted.
                if not (is_passing(error) and settings.clock() < until):
                    self._log_unreleased(error)
                    return
            yield retries.poll_pause_s(settings.draw())

    def release_in_thread(self, transport: Transport) -> None:
        """Finish a release that was interrupted. anyio cancels a task at each ``await``."""
        driver = Driver(transport.another())

        def release() -> None:
            with contextlib.closing(driver):
                driver.drive(self.release(is_awaited=False))

        # Python starts no thread while it exits.
        with contextlib.suppress(RuntimeError):
            repeat_in_thread(release, 0)

    def _log_unreleased(self, error: AftError) -> None:
        if self.token:
            _telemetry.logger().warning("%s stays until its lease ends: %s", self.what, error.message)
