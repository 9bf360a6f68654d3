"""The loop over the messages of a group: takes them, renews their lease, and reports their end."""

from __future__ import annotations

import atexit
import contextlib
import math
import os
import sys
import time
import weakref
from collections.abc import Iterable

from aft import _telemetry
from aft._flows import retries
from aft._flows.messages import Message, message_of
from aft._flows.settings import Settings
from aft._flows.waiting import (
    LAST_WORD_S,
    Closed,
    Line,
    Wait,
    checked_seconds,
    is_passing,
    learn_features,
)
from aft._process import PerProcess, pid
from aft._protocol.arguments import checked_name
from aft._protocol.flow import Flow, Poll, Request
from aft._transport.background import Stop, Use, Waits
from aft._transport.driver import Driver, Transport
from aft._wire import v1_pb2 as v1
from aft.errors import AftError, InvalidRequest, WrongType, quoted

POLL_S = 0.25
"""How often a consumer that waits asks a sidecar that cannot wait, in seconds."""

LEASE_S = 30.0
LEASE_BOUNDS_S = (0.1, 43_200)

JOB_TIMEOUT_BOUNDS_S = (0.001, 30 * 86_400)

HELD = 100
HELD_MAX = 1000

ENDED_PAUSE_S = 1.0
"""The longest pause between two renewals after a loop's end. They tell when its last job is done."""

BUSY_PAUSE_S = Poll(0.001)
"""Pause between two looks whether another thread or task has had its reply."""

_leaving: PerProcess[list[tuple[str, str]]] = PerProcess(list)
"""The topics and groups of the loops that are giving their messages back."""

_unbound: weakref.WeakSet[Consumer] = weakref.WeakSet()
"""The consumers whose leases do not end with their connections."""


class Loop:
    """The checked arguments of `consume`."""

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
        self.poll_s = poll or POLL_S
        if wait is None:
            wait = 0.0 if poll is None else math.inf
        # Released programs may say `wait=True` for a second.
        self.wait_s = checked_seconds(int(wait) if isinstance(wait, bool) else wait, "wait", 0)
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

    def prepare(
        self, settings: Settings, transport: Transport, waits: Waits, has_tasks: bool
    ) -> Flow[type[Consumer | Receiver] | None]:
        """Choose the kind of consumer that the sidecar can serve. ``None`` if the client was closed."""
        if has_tasks:
            # asyncio closes a dropped loop in a task that begins two turns later. Until that loop has
            # given its message back, the group seems empty.
            for _ in range(3):
                yield 0.0
        until = time.monotonic() + LAST_WORD_S
        while (self.topic, self.group) in _leaving.get() and time.monotonic() < until:
            yield BUSY_PAUSE_S
        # A sidecar that lacked the feature may have been upgraded since.
        if "queue" not in transport.features:
            try:
                yield from learn_features(settings, transport, waits, self.new_wait(settings), self.what)
            except Closed:
                return None
        if self.held_max or self.job_timeout_ms:
            yield from retries.require(settings, transport, "workers")
            return Pool if self.held_max else Consumer
        if self.lease_s is not None:
            yield from retries.require(settings, transport, "queue")
        return Consumer if "queue" in transport.features else Receiver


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
        self._loop = loop
        self._line = line
        self._lease_s = loop.lease_s or LEASE_S
        # A renewal that gets no answer closes its connection. That must not end the lease.
        self._renewing = line.transport.another()
        #: The receipt of the message in the loop's body.
        self._held = ""
        #: The receipts of the handled messages that the sidecar has not confirmed.
        self._handled: list[str] = []
        self._use = Use(self, is_pool=loop.held_max > 0)
        line.waits.uses[self._use] = None
        self._begin_in_this_process()
        # Only the socket `call` stays open for as long as the loop runs. A pool's jobs outlive the loop.
        self._is_bound = line.transport.is_local and not loop.held_max
        if not (self._is_bound or line.transport.is_in_memory):
            _unbound.add(self)

    def _begin_in_this_process(self) -> None:
        self._pid = pid()
        self._name = os.urandom(16).hex()
        self._stop: Stop | None = None
        self._is_renewing = self._is_interrupting = False
        #: Whether the request that closes the consumer has failed already. Another would delay the exit.
        self._has_given_up = False

    def _step(self) -> v1.Step:
        loop = self._loop
        consume = v1.Consume(topic=loop.topic, group=loop.group, consumer=self._name)
        consume.lease_ms = math.ceil(self._lease_s * 1000)
        consume.held_max, consume.job_timeout_ms = loop.held_max, loop.job_timeout_ms
        return v1.Step(consume=consume)

    def _holding(self) -> list[str]:
        return [held] if (held := self._held) else []

    def _hold(self, receipt: str) -> None:
        self._held = receipt

    def _end_body(self) -> None:
        if self._held:
            self._handled, self._held = [self._held], ""

    def _note_ended(self, receipts: Iterable[str]) -> None:
        """Do nothing: the sidecar names ended deliveries only to a pool."""

    def forget(self, receipt: str, is_confirmed: bool) -> None:
        """Do not acknowledge a message that the program ends itself, even if its request fails."""
        if self._held == receipt:
            self._held = ""

    def take(self) -> Flow[Message | None]:
        """Acknowledge the last message, and give the next one. ``None`` ends the loop."""
        loop, line = self._loop, self._line
        if self._pid != pid():
            self._begin_in_this_process()
        self._use.note_worker()
        self._end_body()
        wait, step = loop.new_wait(line.settings), self._step()
        step.consume.limit, step.consume.ends_with_connection = 1, self._is_bound
        while True:
            step.consume.handled[:], step.consume.holding[:] = self._handled, self._holding()
            try:
                result = yield from line.ask(step, wait, self._interrupt if self._is_bound else None)
            except Closed:
                return None
            self._handled = []
            if self._is_bound and line.waits.is_closed:
                # The interruption may have given this reply's message back. Otherwise `leave` does.
                return None
            self._note_ended(result.ended)
            if result.lost and not loop.held_max:
                _telemetry.logger().warning("%s has lost a message, which comes again", loop.what)
            if result.messages:
                self._hold(result.messages[0].receipt)
                self._stop = self._stop or self._renewing.repeat(self._renew, self._lease_s / 3)
                return message_of(loop.topic, loop.group, result.messages[0])
            if result.is_held_up and not loop.wait_s:
                yield from line.idle(Wait(line.settings, math.inf))
            elif not result.is_pending:
                if not wait.left_s:
                    return None
                yield from line.idle(wait)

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
        step.consume.handled[:], step.consume.closes = self._handled, True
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
            return None
        settings, step = self._line.settings, self._step()
        self._is_renewing = True
        try:
            if holding := self._holding():
                step.consume.holding[:], step.consume.closes = holding, closes
                within_s = min(settings.deadline_s, self._lease_s)
                reply = yield from retries.ask(Request(steps=[step]), within_s)
                self._note_ended(reply.results[0].ended)
        except AftError as error:
            _telemetry.logger().info("%s cannot renew its lease: %s", self._loop.what, error.message)
            if is_passing(error):
                return min(retries.poll_pause_s(settings.draw()), self._lease_s / 10)
        finally:
            self._is_renewing = False
        return self._lease_s / 3

    def leave(self) -> Flow[None]:
        """End the loop. A message whose body has not ended counts as failed."""
        # A forked process drops its copy of the loop, and the parent goes on.
        if self._pid != pid() or sys.is_finalizing():
            return
        step = self._step()
        step.consume.handled[:] = self._handled
        step.consume.failed[:], self._held = self._holding(), ""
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
                self._note_ended(reply.results[0].ended)
        except AftError as error:
            self._log_end(error)
        finally:
            _leaving.get().remove(names)

    def _log_end(self, error: AftError) -> None:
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
            Driver(self._line.transport).drive(self.leave())


class Pool(Consumer):
    """Acknowledges nothing, and renews its messages until the sidecar says that each has ended."""

    def _begin_in_this_process(self) -> None:
        super()._begin_in_this_process()
        self._receipts: dict[str, None] = {}
        #: Whether the loop itself has ended, and the program has not left it.
        self._has_ended = False

    def _holding(self) -> list[str]:
        return list(self._receipts.copy())

    def _hold(self, receipt: str) -> None:
        self._receipts[receipt] = None

    def _note_ended(self, receipts: Iterable[str]) -> None:
        for receipt in receipts:
            self._receipts.pop(receipt, None)

    def forget(self, receipt: str, is_confirmed: bool) -> None:
        """Wait for the confirmation: the sidecar sends a held message again if no request names it."""
        if is_confirmed:
            self._note_ended([receipt])
            if self._use.kept is not None and not self._receipts:
                self._finish()

    def take(self) -> Flow[Message | None]:
        """Give the next message, as soon as there is room for it. ``None`` ends the loop."""
        try:
            message = yield from super().take()
        except AftError:
            self._has_ended = True
            raise
        self._has_ended = message is None
        return message

    def leave(self) -> Flow[None]:
        """End the loop. The messages stay with their jobs."""
        if self._pid != pid() or sys.is_finalizing():
            return
        step = self._step()
        step.consume.holding[:] = self._holding()
        try:
            yield from self._close(step)
        finally:
            # A loop that was left may have given out a message that no job will end. Its lease runs out.
            if self._receipts and (self._has_ended or self._line.waits.is_closed):
                self._use.kept = self
                self._stop = self._renewing.repeat(self._renew_rest, self._ended_pause_s())

    def _ended_pause_s(self) -> float:
        return min(self._lease_s / 3, ENDED_PAUSE_S)

    def _renew_rest(self) -> Flow[float | None]:
        pause_s = yield from self._renew(closes=True)
        if pause_s is not None and self._receipts:
            return min(pause_s, self._ended_pause_s())
        self._finish()
        return None

    def leave_at_exit(self) -> None:
        """Give back the messages that no job has ended, so that they do not wait for the lease."""
        if self._pid != pid() or not self._receipts or self._use not in self._line.waits.uses:
            return
        step = self._step()
        step.consume.failed[:], step.consume.closes = self._holding(), True
        self._receipts.clear()
        with contextlib.suppress(AftError):
            Driver(self._renewing).drive(retries.ask(Request(steps=[step]), LAST_WORD_S))


@atexit.register
def _leave_all() -> None:
    for consumer in list(_unbound):
        consumer.leave_at_exit()


class Receiver:
    """Takes the place of `Consumer` for a sidecar before 0.4.0, which has no leases."""

    def __init__(self, loop: Loop, line: Line) -> None:
        self._loop = loop
        self._line = line
        self._receive = v1.Receive(topic=loop.topic, group=loop.group, limit=1)
        self._held: list[str] = []
        self._use = Use(self)
        line.waits.uses[self._use] = None

    def forget(self, receipt: str, is_confirmed: bool) -> None:
        """Do nothing: the messages of this loop have no receipts."""

    def take(self) -> Flow[Message | None]:
        """Do what `Consumer.take` does."""
        line, receive = self._line, self._receive
        self._use.note_worker()
        wait = self._loop.new_wait(line.settings)
        receive.acknowledge[:] = self._held
        while True:
            try:
                result = yield from line.ask(v1.Step(receive=receive), wait)
            except Closed:
                return None
            receive.start_after, receive.acknowledge[:] = result.next, []
            if result.entries:
                entry = result.entries[0]
                self._held = [entry.key]
                return Message(entry.key, receive.topic, entry.value, group=receive.group)
            if not result.next and not wait.left_s:
                return None
            if not result.next and line.settings.clock() < line.sent_s + line.waited_s / 2:
                # This sidecar cannot wait.
                yield wait.poll(self._loop.poll_s)

    def leave(self) -> Flow[None]:
        """Acknowledge the last handled message, if closing the client has kept `take` from it."""
        if self._receive.acknowledge and self._line.waits.is_closed:
            self._receive.limit = 0
            with contextlib.suppress(AftError):
                yield from self._line.say_last(v1.Step(receive=self._receive))

    def free_client(self) -> None:
        """Let a closed client end."""
        self._line.waits.end_use(self._use)
