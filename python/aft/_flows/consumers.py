"""The loop over the messages of a group: takes them, renews their lease, and reports their end."""

from __future__ import annotations

import atexit
import contextlib
import math
import os
import sys
import time
import weakref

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
from aft._transport.background import Stop, Waits
from aft._transport.driver import Driver, Transport
from aft._wire import v1_pb2 as v1
from aft.errors import AftError, InvalidRequest, quoted

POLL_S = 0.25
"""How often a consumer that waits asks a sidecar that cannot wait, in seconds."""

LEASE_S = 30.0
LEASE_BOUNDS_S = (0.1, 43_200)

BUSY_PAUSE_S = Poll(0.001)
"""Pause between two looks whether another thread or task has had its reply."""

_leaving: PerProcess[list[tuple[str, str]]] = PerProcess(list)
"""The topics and groups of the loops that are giving their messages back."""

_on_network: weakref.WeakSet[Consumer] = weakref.WeakSet()
"""The consumers whose leases do not end with their connections."""


class Loop:
    """The checked arguments of `consume`."""

    def __init__(
        self, topic: str, group: str, poll: float | None, wait: float | None, lease: float | None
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
        if self.lease_s is not None:
            yield from retries.require(settings, transport, "queue")
        return Consumer if "queue" in transport.features else Receiver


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
        self._begin_in_this_process()
        if not (line.transport.is_local or line.transport.is_in_memory):
            _on_network.add(self)

    def _begin_in_this_process(self) -> None:
        self._pid = pid()
        self._name = os.urandom(16).hex()
        self._stop: Stop | None = None
        self._is_renewing = False

    def _step(self) -> v1.Step:
        loop, lease_ms = self._loop, math.ceil(self._lease_s * 1000)
        return v1.Step(
            consume=v1.Consume(
                topic=loop.topic, group=loop.group, consumer=self._name, lease_ms=lease_ms
            )
        )

    def take(self) -> Flow[Message | None]:
        """Acknowledge the last message, and give the next one. ``None`` ends the loop."""
        loop, line = self._loop, self._line
        if self._pid != pid():
            self._begin_in_this_process()
        if self._held:
            self._handled, self._held = [self._held], ""
        wait, step = loop.new_wait(line.settings), self._step()
        # Only the socket `call` stays open for as long as the loop runs.
        step.consume.limit, step.consume.ends_with_connection = 1, line.transport.is_local
        while True:
            step.consume.handled[:] = self._handled
            try:
                result = yield from line.ask(step, wait)
            except Closed:
                return None
            self._handled = []
            if result.lost:
                _telemetry.logger().warning("%s has lost a message, which comes again", loop.what)
            if result.messages:
                self._held = result.messages[0].receipt
                self._stop = self._stop or self._renewing.repeat(self._renew, self._lease_s / 3)
                return message_of(loop.topic, loop.group, result.messages[0])
            if not result.is_pending:
                if not wait.left_s:
                    return None
                yield from line.idle(wait)

    def _renew(self) -> Flow[float | None]:
        if self._line.waits.is_closed:
            # Otherwise a loop that never goes on would hold its message until the process ends.
            return None
        settings, step = self._line.settings, self._step()
        self._is_renewing = True
        try:
            if held := self._held:
                step.consume.holding.append(held)
                yield from retries.ask(Request(steps=[step]), min(settings.deadline_s, self._lease_s))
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
        step, names = self._step(), (self._loop.topic, self._loop.group)
        step.consume.closes, step.consume.handled[:] = True, self._handled
        step.consume.failed[:], self._held = filter(None, [self._held]), ""
        if self._stop is not None:
            self._stop()
        _leaving.get().append(names)
        try:
            # A renewal that arrived later would make this consumer the active one again.
            until = time.monotonic() + LAST_WORD_S
            while self._is_renewing and time.monotonic() < until:
                yield BUSY_PAUSE_S
            yield from self._line.say_last(step)
        except AftError as error:
            _telemetry.logger().info("%s ends with its lease: %s", self._loop.what, error.message)
        finally:
            _leaving.get().remove(names)
            self._renewing.close()

    def leave_at_exit(self) -> None:
        """Give back the message of a loop that is still open, so that it does not wait for the lease."""
        if self._held:
            Driver(self._line.transport).drive(self.leave())


@atexit.register
def _leave_all() -> None:
    for consumer in list(_on_network):
        consumer.leave_at_exit()


class Receiver:
    """Takes the place of `Consumer` for a sidecar before 0.4.0, which has no leases."""

    def __init__(self, loop: Loop, line: Line) -> None:
        self._loop = loop
        self._line = line
        self._receive = v1.Receive(topic=loop.topic, group=loop.group, limit=1)
        self._held: list[str] = []

    def take(self) -> Flow[Message | None]:
        """Do what `Consumer.take` does."""
        line, receive = self._line, self._receive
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
