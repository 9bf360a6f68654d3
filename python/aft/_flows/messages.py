"""Messages and groups as users see them, and the steps that emit, declare, list and redrive."""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from aft._flows import autocommit, retries
from aft._flows.settings import Settings
from aft._flows.waiting import checked_seconds, is_passing
from aft._protocol.arguments import checked_name, checked_time
from aft._protocol.flow import Flow, Request
from aft._protocol.replies import error_of, refusal
from aft._protocol.sidecar import Sidecar
from aft._transport.background import Waits
from aft._wire import v1_pb2 as v1
from aft.codecs import BYTES, Value, encoded
from aft.errors import AftError, InvalidRequest, OutcomeUnknown, Unsupported, WrongType, quoted

DELAY_MAX_S = 366 * 86_400
PAUSE_S = (0.001, 86_400)
"""The shortest and the longest pause after a failure, in seconds."""

REDRIVE_IDS_MAX = 1000
"""The most ids in one request."""


@dataclass(frozen=True)
class Message:
    """A message that a committed transaction has emitted. All deliveries of a message are equal."""

    id: str
    """A receiver that remembers the ids can ignore a message that it receives again."""

    topic: str
    payload: bytes

    key: str | None = field(default=None, compare=False)
    """The ``key`` of `emit`."""

    deliveries: int = field(default=0, compare=False)
    """How often the group has received the message, with this time. 0 from a sidecar before 0.4.0."""

    group: str = field(default="", compare=False)

    receipt: str = field(default="", compare=False, repr=False)
    """Names this delivery for `Transaction.ack`, `Client.ack` and `Client.fail`."""


@dataclass(frozen=True)
class GroupStatus:
    """A group, with the messages that wait for it."""

    topic: str
    group: str

    backlog: int
    """The messages that are due and not handled, with those that are held or paused."""

    oldest_age: float
    """For how many seconds the oldest message of the backlog has been due."""

    dead_letters: int
    """The group's messages that are still in its dead-letter topic."""

    delayed: int
    """The messages of the topic that are not due yet."""

    held: int
    """The messages that consumers hold."""

    is_partial: bool
    """Whether the counts are lower bounds, because the sidecar has stopped counting."""

    shared: bool


def message_of(topic: str, group: str, queued: v1.QueuedMessage) -> Message:
    """Give a message as users see it."""
    key = queued.key or None
    return Message(queued.id, topic, queued.payload, key, queued.deliveries, group, queued.receipt)


def emit_step(
    topic: str, payload: Value, key: str | None, delay: float | timedelta | None, at: datetime | None
) -> v1.Step:
    """Check the arguments of an emit."""
    emit = v1.Emit(topic=checked_name(topic, "topic"), payload=bytes(encoded(BYTES, topic, payload)))
    if key is not None:
        emit.key = checked_name(key, "key")
    if delay is not None and at is not None:
        raise InvalidRequest("a message takes delay or at, not both")
    if isinstance(delay, timedelta):
        delay = delay.total_seconds()
    if delay is not None:
        # A computed delay of 0 still makes a message that can be cancelled.
        emit.delay_ms = max(math.ceil(checked_seconds(delay, "delay", 0, DELAY_MAX_S) * 1000), 1)
    if at is not None:
        emit.at_ms = checked_time(at, "at")
    return v1.Step(emit=emit)


def _check_delivered(message: Message, call: str) -> None:
    if not isinstance(message, Message):
        raise WrongType(f"{call} takes a message of consume, not {quoted(message)}")
    if not message.receipt:
        raise Unsupported(
            f"{call} needs a message that consume has received from a sidecar of 0.4.0 or newer"
        )


def ack_step(message: Message) -> v1.Step:
    """Check the argument of an acknowledgement."""
    _check_delivered(message, "ack")
    return v1.Step(ack=v1.Ack(topic=message.topic, group=message.group, receipt=message.receipt))


def acknowledge(settings: Settings, sidecar: Sidecar, waits: Waits, message: Message) -> Flow[None]:
    """Acknowledge a message without a transaction."""
    _check_delivered(message, "ack")
    if (yield from _end(settings, sidecar, waits, message, v1.Consume(handled=[message.receipt]))).lost:
        why = f"the consumer has lost the message {message.id}, so the group gets it again"
        raise error_of(refusal("PRECONDITION_FAILED", "message_lost", why), None)


def fail(
    settings: Settings, sidecar: Sidecar, waits: Waits, message: Message, delay: float | timedelta | None
) -> Flow[None]:
    """Give a message back."""
    _check_delivered(message, "fail")
    report = v1.Consume(failed=[message.receipt])
    if isinstance(delay, timedelta):
        delay = delay.total_seconds()
    if delay is not None:
        report.delay_ms = math.ceil(checked_seconds(delay, "delay", 0, PAUSE_S[1]) * 1000)
    yield from _end(settings, sidecar, waits, message, report)


def _end(
    settings: Settings, sidecar: Sidecar, waits: Waits, message: Message, report: v1.Consume
) -> Flow[v1.StepResult]:
    """Send a report that ends a delivery, and tell the loop that holds the message."""
    yield from retries.require(settings, sidecar, "workers")
    report.topic, report.group = message.topic, message.group
    # Two topics or groups never share a receipt.
    for loop in waits.loops():
        loop.forget(message.receipt, is_confirmed=False)
    result = yield from _report(settings, sidecar, v1.Step(consume=report))
    for loop in waits.loops():
        loop.forget(message.receipt, is_confirmed=True)
    return result


def _report(settings: Settings, sidecar: Sidecar, step: v1.Step) -> Flow[v1.StepResult]:
    """Send a report until it is confirmed. A second copy changes nothing: the receipt has ended."""
    until = settings.clock() + settings.restart_deadline_s
    while True:
        try:
            return (yield from _page(settings, sidecar, step))
        except AftError as error:
            if not is_passing(error):
                raise
            if settings.clock() >= until:
                unknown = OutcomeUnknown(f"the report on the message is not confirmed: {error.message}")
                unknown.hint = "it may take effect: repeating it does no harm"
                raise unknown from error
        yield retries.poll_pause_s(settings.draw())


def cancel_step(topic: str, message_id: str) -> v1.Step:
    """Check the arguments of a cancellation."""
    cancel = v1.Cancel(
        topic=checked_name(topic, "topic"), message_id=checked_name(message_id, "message_id")
    )
    return v1.Step(cancel=cancel)


def declaration(
    topic: str,
    group: str,
    deliveries_max: int | None,
    dead_letter_topic: str | None,
    shared: bool,
    pause: float | None,
    pause_max: float | None,
) -> v1.Declare:
    """Check the settings of a group."""
    if not isinstance(shared, bool):
        raise WrongType(f"shared must be True or False, not {quoted(shared)}")
    step = v1.Declare(
        topic=checked_name(topic, "topic"), group=checked_name(group, "group"), shared=shared
    )
    if (deliveries_max is None) != (dead_letter_topic is None):
        raise InvalidRequest("a group needs both deliveries_max and dead_letter_topic, or neither")
    if deliveries_max is not None and dead_letter_topic is not None:
        if isinstance(deliveries_max, bool) or not isinstance(deliveries_max, int):
            raise WrongType(f"deliveries_max must be an int, not {type(deliveries_max).__name__}")
        if not 1 <= deliveries_max < 1 << 32:
            raise InvalidRequest(
                f"deliveries_max is {deliveries_max}, and must be from 1 to {(1 << 32) - 1}"
            )
        step.deliveries_max = deliveries_max
        step.dead_letter_topic = checked_name(dead_letter_topic, "dead_letter_topic")
    if pause is not None:
        step.pause_ms = math.ceil(checked_seconds(pause, "pause", *PAUSE_S) * 1000)
    if pause_max is not None:
        step.pause_max_ms = math.ceil(
            checked_seconds(pause_max, "pause_max", pause or PAUSE_S[0], PAUSE_S[1]) * 1000
        )
    return step


def declare(settings: Settings, sidecar: Sidecar, step: v1.Declare) -> Flow[None]:
    """Create or change a group."""
    if step.shared or step.pause_ms or step.pause_max_ms:
        yield from retries.require(settings, sidecar, "queue")
    yield from retries.ask_patiently(settings, Request(steps=[v1.Step(declare=step)]))


def remove_group(settings: Settings, topic: str, group: str) -> Flow[None]:
    """Remove a group."""
    step = v1.Declare(
        topic=checked_name(topic, "topic"), group=checked_name(group, "group"), removes=True
    )
    yield from retries.ask_patiently(settings, Request(steps=[v1.Step(declare=step)]))


def groups(settings: Settings, sidecar: Sidecar, topic: str | None) -> Flow[list[GroupStatus]]:
    """List the groups of a topic, or of all topics."""
    step = v1.Step(groups=v1.Groups(topic="" if topic is None else checked_name(topic, "topic")))
    found: list[GroupStatus] = []
    while True:
        page = yield from _page(settings, sidecar, step)
        found += map(_status_of, page.groups)
        if not page.next:
            return found
        step.groups.start_after = page.next


def _status_of(told: v1.GroupStatus) -> GroupStatus:
    counts = (told.backlog, told.oldest_age_ms / 1000, told.dead_letters, told.delayed, told.held)
    return GroupStatus(told.topic, told.group, *counts, told.is_partial, told.shared)


class Peeker:
    """The position in a list of a group's messages."""

    def __init__(self, topic: str, group: str, dead_letters: bool) -> None:
        self._peek = v1.Peek(
            topic=checked_name(topic, "topic"),
            group=checked_name(group, "group"),
            dead_letters=bool(dead_letters),
        )
        self.is_done = False

    def next_page(self, settings: Settings, sidecar: Sidecar) -> Flow[list[Message]]:
        """List the next messages. A page may be empty."""
        page = yield from _page(settings, sidecar, v1.Step(peek=self._peek))
        self._peek.start_after, self.is_done = page.next, not page.next
        return [message_of(self._peek.topic, self._peek.group, one) for one in page.messages]


def redrive(
    settings: Settings, sidecar: Sidecar, topic: str, group: str, ids: Iterable[str] | None
) -> Flow[int]:
    """Send dead letters to their group again. Returns their number."""
    names = {"topic": checked_name(topic, "topic"), "group": checked_name(group, "group")}
    if isinstance(ids, str):
        raise WrongType(f"ids must be a list of ids, not the one id {quoted(ids)}")
    # A request without ids sends all dead letters, so an empty list makes no request.
    batches: list[list[str]] = [[]]
    if ids is not None:
        listed = [checked_name(one, "an id") for one in ids]
        batches = [listed[at : at + REDRIVE_IDS_MAX] for at in range(0, len(listed), REDRIVE_IDS_MAX)]
    count = 0
    for batch in batches:
        step = v1.Step(redrive=v1.Redrive(message_ids=batch, **names))
        while True:
            page = yield from _page(settings, sidecar, step)
            count += page.redriven
            if not page.next:
                break
            step.redrive.start_after = page.next
    return count


def _page(settings: Settings, sidecar: Sidecar, step: v1.Step) -> Flow[v1.StepResult]:
    yield from retries.require(settings, sidecar, "queue")
    fields = Request(steps=[step]).SerializeToString()
    return (yield from autocommit.read(settings, sidecar, fields, False)).results[0]
