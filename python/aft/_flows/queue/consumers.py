"""The loop over the messages of a group: takes them, renews their lease, and reports their end."""

from __future__ import annotations

import atexit
import math
import os
import socket
import sys
import time
import weakref
from collections.abc import Callable, Iterable

from aft import _django, _telemetry
from aft._flows.base import dead_letters, retries
from aft._flows.base.settings import Settings
from aft._flows.queue.messages import Message, error_text, message_of
from aft._flows.queue.renewals import SidecarRenewals
from aft._flows.requests.waiting import (
    LAST_WORD_S,
    Closed,
    Line,
    Wait,
    checked_seconds,
    is_passing,
)
from aft._process import PerProcess, pid
from aft._protocol.arguments import checked_name
from aft._protocol.flow import Flow, Poll, Request, known
from aft._transport.background import Stop, Use
from aft._transport.driver import Driver
from aft._wire import v1_pb2 as v1
from aft.errors import AftError, InvalidRequest, WrongType, quoted

LEASE_S = 30.0
LEASE_BOUNDS_S = (0.1, 43_200)

JOB_TIMEOUT_BOUNDS_S = (0.001, 30 * 86_400)

HELD = 100
HELD_MAX = 1000

LEFT = "the loop was left before it had handled the message"
"""The cause of a failure if the loop has not seen an exception. A ``for`` statement shows it none."""

BUSY_PAUSE_S = Poll(0.001)
"""Pause between two looks whether another thread or task has had its reply."""

_leaving: PerProcess[list[tuple[str, str]]] = PerProcess(list)
"""The topics and groups of the loops that are giving their messages back."""

_unbound: weakref.WeakSet[Consumer] = weakref.WeakSet()
"""The consumers whose leases do not end with their connections."""


class Loop:
    """The checked arguments of `consume`."""

    has_jobs_elsewhere = False
    """Whether another thread or task than the loop's own may run its job."""

    def __init__(
        self,
        topic: str,
        group: str,
        poll: float | None,
        wait: float | None,
        lease: float | None,
        auto_ack: bool,
        held: int | None,
        job_timeout: float | None,
    ) -> None:
        self.topic = checked_name(topic, "topic")
        self.group = checked_name(group, "group")
        # Written so that NaN is refused, too.
        if poll is not None and not poll > 0:
            raise InvalidRequest(f"poll is {poll}, and must be more than 0 seconds")
        if wait is None:
            wait = 0.0 if poll is None else math.inf
        self.wait_s = checked_seconds(wait, "wait", 0)
        self.lease_s = None if lease is None else checked_seconds(lease, "lease", *LEASE_BOUNDS_S)
        #: 0 for a loop that acknowledges.
        self.held_max = _checked_held(auto_ack, held)
        self.job_timeout_ms = 0
        if job_timeout is not None:
            seconds = checked_seconds(job_timeout, "job_timeout", *JOB_TIMEOUT_BOUNDS_S)
            self.job_timeout_ms = math.ceil(seconds * 1000)
        self.what = f"the consumer of {quoted(topic)} in the group {quoted(group)}"

    def new_wait(self, settings: Settings) -> Wait:
        """Begin the wait for a message."""
        wait = Wait(settings, self.wait_s)
        wait.begins_again = self.wait_s > 0
        return wait

    def await_earlier_loops(self, has_tasks: bool) -> Flow[None]:
        """Wait for the loops of this process that are giving a message of the group back."""
        if has_tasks:
            # asyncio closes a dropped loop in a task that begins two turns later. Until that loop has
            # given its message back, the group seems empty.
            for _ in range(3):
                yield 0.0
        until = time.monotonic() + LAST_WORD_S
        while (self.topic, self.group) in _leaving.get() and time.monotonic() < until:
            yield BUSY_PAUSE_S


def _checked_held(auto_ack: bool, held: int | None) -> int:
    if not isinstance(auto_ack, bool):
        raise WrongType(f"auto_ack must be True or False, not {quoted(auto_ack)}")
    if held is None:
        return 0 if auto_ack else HELD
    if isinstance(held, bool) or not isinstance(held, int):
        raise WrongType(f"held must be an int, not {quoted(held)}")
    if auto_ack:
        raise InvalidRequest("held needs auto_ack=False: a loop that acknowledges holds one message")
    if not 1 <= held <= HELD_MAX:
        raise InvalidRequest(f"held is {held}, and must be from 1 to {HELD_MAX}")
    return held


class Consumer:
    """Takes one message at a time. Each request acknowledges the last message."""

    def __init__(self, loop: Loop, line: Line) -> None:
        _django.refuse_real_database(line.transport)
        self._loop = loop
        self._line = line
        self._lease_s = loop.lease_s or LEASE_S
        # A renewal that gets no answer closes its connection. That must not end the lease.
        self._renewing = line.transport.another()
        #: The receipt of the message in the loop's body.
        self._held = ""
        #: The receipts of the handled messages that the sidecar has not confirmed.
        self._handled: list[str] = []
        #: The same for failed messages, with the cause and the delay.
        self._failure: v1.Consume | None = None
        self._exit_cause = LEFT
        #: Whether the loop is asking for a message, so that its own requests keep the lease.
        self._is_taking = False
        self._use = Use(self, is_pool=loop.held_max > 0 or loop.has_jobs_elsewhere)
        line.waits.uses[self._use] = None
        self._begin_in_this_process()
        # Only the socket `call` stays open for as long as the loop runs. A pool's jobs outlive the loop.
        self._is_bound = line.transport.is_local and not loop.held_max
        if not (self._is_bound or line.transport.is_in_memory):
            _unbound.add(self)

    def _begin_in_this_process(self) -> None:
        self._pid = pid()
        self._name = os.urandom(16).hex()
        self._host = error_text(f"{socket.gethostname()}:{self._pid}")
        self._sidecar_renewals = SidecarRenewals(self._line.transport, self._step())
        self._stop: Stop | None = None
        self._is_renewing = self._is_interrupting = False
        #: Whether the request that closes the consumer has failed already. Another would delay the exit.
        self._has_given_up = False

    def _step(self) -> v1.Step:
        loop = self._loop
        consume = v1.Consume(topic=loop.topic, group=loop.group, consumer=self._name, host=self._host)
        consume.lease_ms = math.ceil(self._lease_s * 1000)
        consume.held_max, consume.job_timeout_ms = loop.held_max, loop.job_timeout_ms
        # The body of a plain loop surely runs until the loop's next request.
        consume.counts_overdue = bool(loop.job_timeout_ms and not loop.held_max)
        return v1.Step(consume=consume)

    def _add_reports(self, step: v1.Step) -> None:
        """Name the messages whose ends the sidecar has not confirmed."""
        consume = step.consume
        consume.handled[:] = self._handled
        if consume.failed:
            for name in ("failed", "error", "delay_ms"):
                consume.ClearField(name)
        if (failure := self._failure) is not None:
            consume.MergeFrom(failure)

    def _holding(self) -> list[str]:
        return [held] if (held := self._held) else []

    def _accept(self, message: Message) -> Message:
        """Hold a message. Gives it as the program gets it."""
        self._held = message.receipt
        return message

    def note_failure(self, error: str | BaseException, delay_ms: int | None = None) -> None:
        """Let the next request report that the body has failed, unless it has ended its message."""
        if self._held:
            self._failure = v1.Consume(failed=[self._held], error=error_text(error), delay_ms=delay_ms)
            self._held = ""

    def note_exit(self, error: BaseException) -> None:
        """Learn why the program leaves the loop."""
        # An iterator that a `with` or a `finally` closes has the program's exception as the context.
        if (cause := error.__context__ if isinstance(error, GeneratorExit) else error) is not None:
            self._exit_cause = error_text(cause)

    def _end_body(self) -> None:
        if self._held:
            self._handled, self._held = [self._held], ""

    def _note_result(self, result: v1.StepResult) -> None:
        self._note_ended(result.ended)

    def _note_ended(self, receipts: Iterable[str]) -> None:
        """Do nothing: the sidecar names ended deliveries only to a pool."""

    def forget(self, receipt: str, is_confirmed: bool) -> None:
        """Do not acknowledge a message that the program ends itself, even if its request fails."""
        if self._held == receipt:
            self._held = ""

    def take(self) -> Flow[Message | None]:
        """Acknowledge the last message, and give the next one. ``None`` ends the loop."""
        if self._pid != pid():
            self._begin_in_this_process()
        self._use.note_worker()
        self._is_taking = True
        try:
            self._end_body()
            return (yield from self._take())
        finally:
            self._is_taking = False

    def _take(self) -> Flow[Message | None]:
        loop, line = self._loop, self._line
        wait, step = loop.new_wait(line.settings), self._step()
        step.consume.limit, step.consume.ends_with_connection = 1, self._is_bound
        has_asked_again = False
        while (yield from self._prepare(step, wait)):
            self._sidecar_renewals.ask_in(step)
            try:
                result = yield from line.ask(step, wait, self._interrupt if self._is_bound else None)
            except Closed:
                return None
            self._handled, self._failure = [], None
            if self._is_bound and line.waits.is_closed:
                # The interruption may have given this reply's message back. Otherwise `leave` does.
                return None
            self._note_result(result)
            if result.lost and not loop.held_max:
                _telemetry.logger().warning("%s has lost a message, which comes again", loop.what)
            if result.messages and not has_asked_again and self._may_have_lost_reply():
                # The sidecar sends the message again if this consumer still holds it.
                has_asked_again = True
                continue
            if result.messages:
                dead_letters.note_delivery(result.messages[0])
                message = self._accept(message_of(loop.topic, loop.group, result.messages[0]))
                self._stop = self._stop or self._repeat(self._renew, self._renewal_pause_s())
                return message
            if not (yield from self._goes_on_after(result, wait)):
                break
        return None

    def _may_have_lost_reply(self) -> bool:
        """Tell whether the last reply may have outlived its delivery, as in a paused process."""
        line = self._line
        lasts_s = min(self._lease_s, self._loop.job_timeout_ms / 1000 or math.inf)
        return not line.transport.is_in_memory and line.settings.clock() - line.sent_s > lasts_s

    def _prepare(self, step: v1.Step, wait: Wait) -> Flow[bool]:
        """Complete the next request for a message. ``False`` ends the loop."""
        self._add_reports(step)
        step.consume.holding[:] = self._holding()
        return known(True)

    def _goes_on_after(self, result: v1.StepResult, wait: Wait) -> Flow[bool]:
        """Decide whether the loop asks again after a reply without a message."""
        if result.is_held_up and not self._loop.wait_s:
            yield from self._line.idle(self._endless(wait))
        elif not result.is_pending:
            if not wait.left_s:
                return False
            yield from self._line.idle(wait)
        return True

    def _endless(self, wait: Wait) -> Wait:
        endless = Wait(self._line.settings, math.inf)
        endless.event_s = wait.event_s
        return endless

    def _repeat(self, renew: Callable[[], Flow[float | None]], first_pause_s: float) -> Stop:
        return self._renewing.repeat(renew, first_pause_s, last=self._sidecar_renewals.end)

    def _renewal_pause_s(self) -> float:
        return self._lease_s / 3

    def _interrupt(self) -> None:
        """End the wait by a request. A broken connection would count as the death of the consumer."""
        if not self._is_interrupting:
            self._is_interrupting = True
            try:
                self._renewing.repeat(self._end_wait, 0.0)
            except RuntimeError:
                # Python starts no thread while it exits.
                self._line.transport.interrupt()

    def _end_wait(self) -> Flow[None]:
        step = self._step()
        # This request may overtake the loop's own one. Then the client interrupts again.
        self._add_reports(step)
        step.consume.closes = True
        try:
            yield from retries.ask(Request(steps=[step]), LAST_WORD_S)
        except AftError as error:
            self._log_end(error)
            self._has_given_up = True
            self._line.transport.interrupt()
        finally:
            self._is_interrupting = False

    def _renew(self, closes: bool = False) -> Flow[float | None]:
        if self._use not in self._line.waits.uses:
            # Otherwise a loop that never goes on would hold its message until the process ends.
            return self._sidecar_renewals.end(self._holding())
        settings = self._line.settings
        self._is_renewing = True
        try:
            if self._holding():
                step = self._renewal()
                step.consume.closes = closes
                self._sidecar_renewals.ask_in(step)
                within_s = min(settings.deadline_s, self._lease_s)
                reply = yield from retries.ask(Request(steps=[step]), within_s)
                self._note_result(reply.results[0])
                self._note_ended(step.consume.returned)
            elif not self._is_taking:
                # A body that has ended its message and hangs must not stay the active consumer.
                self._sidecar_renewals.end()
        except AftError as error:
            _telemetry.logger().info("%s cannot renew its lease: %s", self._loop.what, error.message)
            if is_passing(error):
                return min(retries.poll_pause_s(settings.draw()), self._lease_s / 10)
        finally:
            self._is_renewing = False
        return self._renewal_pause_s()

    def _renewal(self) -> v1.Step:
        step = self._step()
        step.consume.holding[:] = self._holding()
        return step

    def leave(self) -> Flow[None]:
        """End the loop. A message whose body has not ended counts as failed."""
        # A forked process drops its copy of the loop, and the parent goes on.
        if self._pid != pid() or sys.is_finalizing():
            return
        step = self._step()
        self.note_failure(self._exit_cause)
        self._add_reports(step)
        yield from self._close(step)

    def _close(self, step: v1.Step) -> Flow[None]:
        step.consume.closes, names = True, (self._loop.topic, self._loop.group)
        if self._stop is not None:
            self._stop()
        _leaving.get().append(names)
        try:
            # A renewal that arrived later would make this consumer the active one again.
            until = time.monotonic() + LAST_WORD_S
            while self._is_renewing and time.monotonic() < until:
                yield BUSY_PAUSE_S
            if not self._has_given_up and (reply := (yield from self._line.say_last(step))):
                self._note_result(reply.results[0])
                self._sidecar_renewals.note_reply_to(step)
        except AftError as error:
            self._log_end(error)
        finally:
            _leaving.get().remove(names)
            if not step.consume.renews_while_running:
                self._sidecar_renewals.end_in_background()

    def _log_end(self, error: AftError) -> None:
        if self._handled:
            text = "%s ends, and has not acknowledged its last message, which may come again: %s"
            _telemetry.logger().warning(text, self._loop.what, error.message)
        else:
            _telemetry.logger().info("%s ends with its lease: %s", self._loop.what, error.message)

    def free_client(self) -> None:
        """Let a closed client end, unless jobs still run. The loop's own connections are closed."""
        if self._use.kept is None and self._pid == pid() and not sys.is_finalizing():
            self._finish()

    def _finish(self) -> None:
        self._renewing.close()
        self._line.waits.end_use(self._use)

    def leave_at_exit(self) -> None:
        """Give back the message of a loop that is still open, so that it does not wait for the lease."""
        if self._held:
            self._exit_cause = exit_cause()
            Driver(self._line.transport).drive(self.leave())


def exit_cause() -> str:
    """Say why the process ends while a loop holds a message."""
    error = getattr(sys, "last_value", None)
    return error_text(error or "the process has ended before it had handled the message")


@atexit.register
def _leave_all() -> None:
    for consumer in list(_unbound):
        consumer.leave_at_exit()
