"""Messages and groups as users see them, and the steps that emit, declare, list and manage them."""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta, timezone
from typing import Any

from aft import _django
from aft._flows.base import retries
from aft._flows.base.dead_letters import own_key
from aft._flows.base.settings import Settings
from aft._flows.requests import autocommit
from aft._flows.requests.waiting import checked_seconds, is_passing
from aft._moved import pickled_in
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

IDS_MAX = 1000
"""The most ids in one request."""

LIMIT_MAX = 4096
"""The largest ``limit`` of a group."""

ERROR_BYTES_MAX = 1000
"""The sidecar keeps this much of an error's text."""

CAUSES_MAX = 5
"""The text of an exception names this number of its innermost causes."""


@pickled_in("aft._flows.messages")
@dataclass(frozen=True)
class PastDelivery:
    """A delivery that has ended without an acknowledgement."""

    host: str
    """Where the consumer ran, such as ``HOST:PID``. Empty if it has not said so."""

    began: datetime | None
    """``None`` if a sidecar before 0.6.0 has made the delivery."""

    ended: datetime

    error: str
    """Why the delivery has failed. It can be any text, so escape it before you show it."""


@pickled_in("aft._flows.messages")
@dataclass(frozen=True)
class Message:
    """A message that a committed transaction has emitted. All deliveries of a message are equal."""

    id: str
    """The id that `Transaction.emit` has returned, also for a dead letter and after a redrive."""

    topic: str
    payload: bytes

    key: str | None = field(default=None, compare=False)
    """The ``key`` of `emit`."""

    deliveries: int = field(default=0, compare=False)
    """How often the group has received the message, with this time."""

    group: str = field(default="", compare=False)

    receipt: str = field(default="", compare=False, repr=False)
    """Names this delivery for `Transaction.ack`, `Client.ack` and `Client.fail`."""

    history: tuple[PastDelivery, ...] = field(default=(), compare=False, repr=False)
    """The last five failed deliveries, oldest first. Only `Client.peek` and `Client.explain` fill it."""

    dead_letter_key: str | None = field(default=None, compare=False, repr=False)
    """The `idempotency_key` of a dead letter. ``None`` for other messages."""

    @property
    def idempotency_key(self) -> str:
        """The id under which the handling takes effect once: `id`, but a dead letter has its own."""
        return self.dead_letter_key or self.id


@pickled_in("aft._flows.messages")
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
    """The messages that consumers hold, and the overdue jobs."""

    is_partial: bool
    """Whether the counts are lower bounds, because the sidecar has stopped counting."""

    shared: bool

    limit: int | None = None
    """The most messages that the consumers hold together."""

    is_paused: bool = False
    """Whether `Client.pause_group` has paused the group."""

    overdue: int = 0
    """The jobs that still run, although they have timed out or have lost their messages."""


def message_of(topic: str, group: str, queued: v1.QueuedMessage) -> Message:
    """Give a message as users see it."""
    key = queued.key or None
    past = tuple(map(_past_delivery_of, queued.history)) if queued.history else ()
    return Message(
        queued.id,
        topic,
        queued.payload,
        key,
        queued.deliveries,
        group,
        queued.receipt,
        past,
        own_key(queued),
    )


def _past_delivery_of(told: v1.PastDelivery) -> PastDelivery:
    began = datetime.fromtimestamp(told.began_ms / 1000, timezone.utc) if told.began_ms else None
    return PastDelivery(
        told.host, began, datetime.fromtimestamp(told.ended_ms / 1000, timezone.utc), told.error
    )


def error_text(error: str | BaseException) -> str:
    """Give the cause of a failure as a request can carry it."""
    if isinstance(error, BaseException):
        error = _with_causes(error)
    if not isinstance(error, str):
        raise WrongType(f"error must be a str or an exception, not {type(error).__name__}")
    return _shortened(error, ERROR_BYTES_MAX)


def _shortened(text: str, bytes_max: int) -> str:
    # The name of a file, for example, can hold surrogates, which protobuf refuses.
    return text[:bytes_max].encode(errors="backslashreplace")[:bytes_max].decode(errors="ignore")


def _with_causes(error: BaseException) -> str:
    """Name an exception and its causes. Long texts share the room, so that none hides the next one."""
    outermost, *causes = dict.fromkeys(map(_line_of, _chain_of(error)))
    lines = [outermost, *(f"; caused by {cause}" for cause in causes[-CAUSES_MAX:])]
    room = ERROR_BYTES_MAX
    for done, place in enumerate(sorted(range(len(lines)), key=lambda place: len(lines[place]))):
        lines[place] = _shortened(lines[place], room // (len(lines) - done))
        room -= len(lines[place].encode())
    return "".join(lines)


def _chain_of(error: BaseException) -> list[BaseException]:
    """List an exception, the members of its group, and their causes, the outermost first."""
    chain = [error]
    seen = {id(error)}
    for outer in chain:
        members = getattr(outer, "exceptions", ())
        cause = outer.__cause__ if outer.__suppress_context__ else outer.__context__
        for inner in (*(members if isinstance(members, tuple) else ()), cause):
            # A cancellation and the end of a generator explain nothing.
            if isinstance(inner, Exception) and id(inner) not in seen:
                seen.add(id(inner))
                chain.append(inner)
    return chain


def _line_of(error: BaseException) -> str:
    try:
        detail = str(error)
    except Exception:
        detail = "(its text cannot be made)"
    return f"{type(error).__name__}: {detail}" if detail else type(error).__name__


def checked_count(count: int, name: str, most: int) -> int:
    """Return an option that counts from 1, or raise."""
    if isinstance(count, bool) or not isinstance(count, int):
        raise WrongType(f"{name} must be an int, not {type(count).__name__}")
    if not 1 <= count <= most:
        raise InvalidRequest(f"{name} is {count}, and must be from 1 to {most}")
    return count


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
        raise Unsupported(f"{call} needs a message that consume has received")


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
    settings: Settings,
    sidecar: Sidecar,
    waits: Waits,
    message: Message,
    delay: float | timedelta | None,
    error: str | BaseException | None,
) -> Flow[None]:
    """Give a message back."""
    _check_delivered(message, "fail")
    report = v1.Consume(failed=[message.receipt], error="" if error is None else error_text(error))
    if isinstance(delay, timedelta):
        delay = delay.total_seconds()
    if delay is not None:
        report.delay_ms = math.ceil(checked_seconds(delay, "delay", 0, PAUSE_S[1]) * 1000)
    yield from _end(settings, sidecar, waits, message, report)


def _end(
    settings: Settings, sidecar: Sidecar, waits: Waits, message: Message, report: v1.Consume
) -> Flow[v1.StepResult]:
    """Send a report that ends a delivery, and tell the loop that holds the message."""
    yield from retries.greet(settings, sidecar)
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
    limit: int | None,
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
        step.deliveries_max = checked_count(deliveries_max, "deliveries_max", (1 << 32) - 1)
        step.dead_letter_topic = checked_name(dead_letter_topic, "dead_letter_topic")
    if pause is not None:
        step.pause_ms = math.ceil(checked_seconds(pause, "pause", *PAUSE_S) * 1000)
    if pause_max is not None:
        step.pause_max_ms = math.ceil(
            checked_seconds(pause_max, "pause_max", pause or PAUSE_S[0], PAUSE_S[1]) * 1000
        )
    if limit is not None:
        step.limit = checked_count(limit, "limit", LIMIT_MAX)
        if not shared:
            raise InvalidRequest("limit needs shared=True: another group has only one active consumer")
    return step


def declare(settings: Settings, sidecar: Sidecar, step: v1.Declare) -> Flow[None]:
    """Create or change a group."""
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
        found += map(_status_of, page.groups, page.group_details or itertools.repeat(v1.GroupDetails()))
        if not page.next:
            return found
        step.groups.start_after = page.next


def _status_of(told: v1.GroupStatus, details: v1.GroupDetails) -> GroupStatus:
    counts = (told.backlog, told.oldest_age_ms / 1000, told.dead_letters, told.delayed, told.held)
    options = (told.shared, told.limit or None, told.is_paused)
    return GroupStatus(told.topic, told.group, *counts, told.is_partial, *options, details.overdue)


class Peeker:
    """The position in a list of a group's messages."""

    def __init__(self, topic: str, group: str, dead_letters: bool, message_id: str = "") -> None:
        self._peek = v1.Peek(
            topic=checked_name(topic, "topic"),
            group=checked_name(group, "group"),
            dead_letters=bool(dead_letters),
            message_id=message_id,
        )
        self.is_done = False

    def next_page(self, settings: Settings, sidecar: Sidecar) -> Flow[list[Message]]:
        """List the next messages. A page may be empty."""
        page = yield from _page(settings, sidecar, v1.Step(peek=self._peek))
        self._peek.start_after, self.is_done = page.next, not page.next
        return [message_of(self._peek.topic, self._peek.group, one) for one in page.messages]


def explain(
    settings: Settings, sidecar: Sidecar, topic: str, group: str, message_id: str
) -> Flow[Message | None]:
    """Find a message that waits for a group, or else its dead letter."""
    peekers = [
        Peeker(topic, group, is_dead, checked_name(message_id, "id")) for is_dead in (False, True)
    ]
    for peeker in peekers:
        while not peeker.is_done:
            if found := (yield from peeker.next_page(settings, sidecar)):
                return found[0]
    return None


def redrive(
    settings: Settings, sidecar: Sidecar, topic: str, group: str, ids: Iterable[str] | None
) -> Flow[int]:
    """Send dead letters to their group again. Returns their number."""
    names, count = _names(topic, group), 0
    # A request without ids sends all dead letters, so an empty list makes no request.
    for batch in [[]] if ids is None else _batches(ids):
        step = v1.Step(redrive=v1.Redrive(message_ids=batch, **names))
        count += yield from _count_in_pages(settings, sidecar, step, step.redrive)
    return count


def set_paused(
    settings: Settings, sidecar: Sidecar, topic: str, group: str, is_paused: bool
) -> Flow[int]:
    """Pause or resume a group."""
    manage = v1.Manage(action=v1.ACTION_PAUSE if is_paused else v1.ACTION_RESUME, **_names(topic, group))
    return _manage(settings, sidecar, manage)


def purge(
    settings: Settings, sidecar: Sidecar, topic: str, group: str | None, dead_letters: bool
) -> Flow[int]:
    """Drop all waiting messages, or all dead letters. Returns their number."""
    if not isinstance(dead_letters, bool):
        raise WrongType(f"dead_letters must be True or False, not {quoted(dead_letters)}")
    names = {"topic": checked_name(topic, "topic")} if group is None else _names(topic, group)
    manage = v1.Manage(action=v1.ACTION_PURGE, dead_letters=dead_letters, **names)
    return _manage(settings, sidecar, manage)


def drop(settings: Settings, sidecar: Sidecar, topic: str, group: str, ids: Iterable[str]) -> Flow[int]:
    """Drop some waiting messages or dead letters. Returns their number."""
    names, count = _names(topic, group), 0
    for batch in _batches(ids):
        manage = v1.Manage(action=v1.ACTION_DROP, message_ids=batch, **names)
        count += yield from _manage(settings, sidecar, manage)
    return count


def _names(topic: str, group: str) -> dict[str, Any]:
    return {"topic": checked_name(topic, "topic"), "group": checked_name(group, "group")}


def _batches(ids: Iterable[str]) -> list[list[str]]:
    if isinstance(ids, str):
        raise WrongType(f"ids must be a list of ids, not the one id {quoted(ids)}")
    if not isinstance(ids, Iterable):
        raise WrongType(f"ids must be a list of ids, not {type(ids).__name__}")
    listed = [checked_name(one, "an id") for one in ids]
    return [listed[at : at + IDS_MAX] for at in range(0, len(listed), IDS_MAX)]


def _manage(settings: Settings, sidecar: Sidecar, manage: v1.Manage) -> Flow[int]:
    _django.refuse_real_database(sidecar)
    step = v1.Step(manage=manage)
    return (yield from _count_in_pages(settings, sidecar, step, step.manage))


def _count_in_pages(
    settings: Settings, sidecar: Sidecar, step: v1.Step, paged: v1.Redrive | v1.Manage
) -> Flow[int]:
    """Repeat a step until its last page. Gives the number of messages that it has moved or dropped."""
    # Such a request reads many messages, and commits. A late reply would be lost with its count.
    settings = replace(settings, deadline_s=settings.deadline_s + settings.commit_deadline_s)
    count = 0
    while True:
        page = yield from _page(settings, sidecar, step)
        count += page.redriven + page.dropped
        if not page.next:
            return count
        paged.start_after = page.next


def _page(settings: Settings, sidecar: Sidecar, step: v1.Step) -> Flow[v1.StepResult]:
    fields = Request(steps=[step]).SerializeToString()
    return (yield from autocommit.read(settings, sidecar, fields, False)).results[0]
