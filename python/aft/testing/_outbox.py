"""The topics and groups of the fake. A message is a key, so it exists once its transaction commits."""

from __future__ import annotations

import collections
import itertools
import time
from collections.abc import Callable, Container, Iterator
from dataclasses import dataclass, field

from aft._protocol.arguments import RESERVED
from aft._wire import v1_pb2 as v1
from aft.errors import quoted
from aft.ids import escaped
from aft.testing._checks import Refusal, check_amount
from aft.testing._cluster import Cluster, Stored

GROUP_LIFETIME_MS = 7 * 86_400_000
"""For so long, messages wait for a group that was not declared and does not consume."""

DELAY_MAX_MS = 366 * 86_400_000
PAUSE_MS = 1000
PAUSE_MAX_MS = 300_000

HISTORY_MAX = 5
"""The failed deliveries that a message's history keeps."""

COPIES_MAX = 2
"""The most jobs of one message that run at once."""

BLOCKED = "the try has timed out before it began, because earlier ones still run"

_DELAYED = "-delayed"
"""The id of a message that can be cancelled ends so."""


@dataclass
class _Message:
    id: str
    payload: bytes
    key: str
    due_ms: int
    #: Orders the messages of one millisecond. The fake's clock often stands still.
    number: int
    #: The id that the emit has returned. A dead letter and a redriven message have another `id`.
    first_id: str
    #: The idempotency keys that it has got as a dead letter. A redrive takes the last one away.
    own_keys: tuple[str, ...] = ()
    #: Of a message that was sent again: the only group that gets it.
    only_for: str = ""
    #: Of a dead letter: the topic and the group in which it has failed.
    failed_in: tuple[str, str] | None = None
    #: Of a dead letter: its deliveries in that group.
    failed_deliveries: int = 0
    #: Of a dead letter: those of these deliveries that have never begun.
    blocked: int = 0
    history: list[v1.PastDelivery] = field(default_factory=list)


@dataclass
class _Delivery:
    count: int = 0
    #: The part of `count` that has timed out without beginning.
    blocked: int = 0
    #: The id of the dead letter that blocked attempts have made while this delivery's job was overdue.
    letter_id: str = ""
    receipt: str = ""
    #: Messages of one lane come in order, one at a time.
    lane: str = ""
    paused_until_ms: int = 0
    #: When the delivery ends in spite of renewals. 0 for never.
    ends_ms: int = 0
    host: str = ""
    began_ms: int = 0
    counts_overdue: bool = False
    skips_timeout_pause: bool = False
    #: The id that the emit has returned.
    first_id: str = ""
    history: list[v1.PastDelivery] = field(default_factory=list)
    #: Of a message that comes again: takes the place of its due time and number in a shared group.
    place: tuple[int, int] | None = None

    def next_try_ends_ms(self) -> int:
        return self.paused_until_ms + self.ends_ms - self.began_ms


@dataclass
class _Group:
    #: The topic, the name and the settings.
    settings: v1.Declare
    is_declared: bool = False
    last_request_ms: int = 0
    acknowledged: set[str] = field(default_factory=set)
    deliveries: dict[str, _Delivery] = field(default_factory=lambda: collections.defaultdict(_Delivery))
    #: The consumer of each held message, by id. After an Ack, it holds on until its next request.
    holders: dict[str, str] = field(default_factory=dict)
    #: The end of each consumer's lease. Unless the group is shared, the first consumer is active.
    leases: dict[str, int] = field(default_factory=dict)
    #: The consumers that acknowledge nothing, each with whether its loop has ended.
    pools: dict[str, bool] = field(default_factory=dict)
    #: The consumer of each delivery that has ended while its job goes on, by receipt.
    overdue: dict[str, str] = field(default_factory=dict)
    #: For each consumer that has found only paused messages: the end of the first pause.
    awaited_ms: dict[str, int] = field(default_factory=dict)
    is_paused: bool = False
    #: Outlasts a declaration without one, since the topic may still have letters.
    dead_letter_topic: str = ""

    def lane_of(self, message: _Message) -> str:
        return (message.key or message.id) if self.settings.shared else ""

    def overdue_in(self, message: _Message) -> tuple[int, bool]:
        """Count the overdue copies of a message, and tell whether its key has another overdue job."""
        jobs = [self.deliveries[_id_in(receipt)] for receipt in self.overdue if self.settings.shared]
        others = [job for job in jobs if job.first_id != message.first_id]
        return len(jobs) - len(others), any(job.lane == self.lane_of(message) for job in others)

    def blocked_try_ends_ms(self, message: _Message) -> int | None:
        """Give the time-out of a try that the message's own overdue copies keep from beginning."""
        delivery = self.deliveries[message.id]
        copies, _ = self.overdue_in(message)
        fills_limit = copies > 0 and 0 < self.settings.limit <= len(self.overdue)
        is_blocked = copies >= COPIES_MAX or fills_limit
        counts_tries = self.settings.deliveries_max and delivery.ends_ms and not self.is_paused
        if not (is_blocked and counts_tries and self.wants(message)) or message.id in self.holders:
            return None
        if copies >= COPIES_MAX and delivery.skips_timeout_pause:
            return delivery.ends_ms
        return delivery.next_try_ends_ms()

    def wants(self, message: _Message) -> bool:
        return message.id not in self.acknowledged and message.only_for in ("", self.settings.group)


def _key_of(topic: str, message_id: str) -> str:
    return f"{RESERVED}messages/{escaped(topic)}/{message_id}"


def _id_in(receipt: str) -> str:
    return receipt.rpartition("~")[0]


class Outbox:
    """The groups of all topics."""

    def __init__(self, cluster: Cluster, advance: Callable[[float], None]) -> None:
        self._cluster = cluster
        self._advance = advance
        self._numbers = itertools.count()
        #: By topic, then by name.
        self._groups: dict[str, dict[str, _Group]] = collections.defaultdict(dict)
        #: The committed messages by topic, then by id, in the order of their due times.
        self._messages: dict[str, dict[str, _Message]] = collections.defaultdict(dict)
        #: By topic: the messages whose emit or cancellation has not been seen to commit.
        self._emitted: dict[str, list[_Message]] = collections.defaultdict(list)
        self._cancelled: dict[str, set[str]] = collections.defaultdict(set)
        #: The receipts that their own consumers have acknowledged and let go.
        self._settled: set[str] = set()

    def _new_id(self) -> str:
        return f"{time.time_ns():020d}-{next(self._numbers):06d}"

    def message_for(self, emit: v1.Emit) -> tuple[str, v1.Change]:
        """Give the id of a new message, which sorts by the time, and its write."""
        now_ms = self._cluster.now_ms()
        due_ms = max(now_ms + emit.delay_ms, emit.at_ms)
        check_amount("the message is due in {} ms", due_ms - now_ms, DELAY_MAX_MS, "delay")
        message_id = self._new_id() + (_DELAYED if emit.delay_ms or emit.at_ms else "")
        message = _Message(message_id, emit.payload, emit.key, due_ms, next(self._numbers), message_id)
        self._emitted[emit.topic].append(message)
        return message_id, v1.Change(key=_key_of(emit.topic, message_id), value=emit.payload)

    def cancellation(self, cancel: v1.Cancel) -> list[v1.Change]:
        """Give the writes that cancel a message, also as a dead letter and after a redrive."""
        if not cancel.message_id.endswith(_DELAYED):
            raise Refusal("INVALID", "message_id", "only a message with a delay can be cancelled")
        places = {(cancel.topic, cancel.message_id)}
        for topic in {cancel.topic, *(group.dead_letter_topic for group in self._living(cancel.topic))}:
            stored = self._stored(topic).values()
            places.update((topic, copy.id) for copy in stored if copy.first_id == cancel.message_id)
        for topic, message_id in places:
            self._cancelled[topic].add(message_id)
        return [v1.Change(key=_key_of(*place), deletes=True) for place in sorted(places)]

    def _is_cancelled(self, copy: _Message) -> bool:
        """Whether the cancellation of a message has committed after this copy was made."""
        first_keys = (_key_of(topic, copy.first_id) for topic in self._groups)
        return copy.id != copy.first_id and Stored(None) in map(
            self._cluster.versions.latest, first_keys
        )

    def _stored(self, topic: str) -> dict[str, _Message]:
        """Give the committed messages by their ids, in the order of their due times."""

        def latest(message_id: str) -> Stored | None:
            return self._cluster.versions.latest(_key_of(topic, message_id))

        if new := [message for message in self._emitted[topic] if latest(message.id)]:
            self._emitted[topic] = [one for one in self._emitted[topic] if not latest(one.id)]
            ordered = sorted((*self._messages[topic].values(), *new), key=lambda one: one.due_ms)
            self._messages[topic] = {message.id: message for message in ordered}
        for message_id in [one for one in self._cancelled[topic] if latest(one) == Stored(None)]:
            self._cancelled[topic].remove(message_id)
            self._messages[topic].pop(message_id, None)
        return self._messages[topic]

    def _add_copy(self, topic: str, of: _Message) -> _Message:
        now_ms = self._cluster.now_ms()
        message = _Message(self._new_id(), of.payload, of.key, now_ms, next(self._numbers), of.first_id)
        self._emitted[topic].append(message)
        self._cluster.versions.commit({_key_of(topic, message.id): message.payload})
        return message

    def _remove(self, topic: str, message: _Message) -> None:
        self._cluster.versions.forget(_key_of(topic, message.id))
        del self._messages[topic][message.id]

    def due_times_ms(self) -> list[int]:
        """List when the messages are due, and when their jobs time out."""
        groups = [group for named in self._groups.values() for group in named.values()]
        ends = [group.deliveries[held].ends_ms for group in groups for held in group.holders]
        return ends + [one.due_ms for topic in self._groups for one in self._stored(topic).values()]

    def declare(self, declare: v1.Declare) -> None:
        """Create, change or remove a group."""
        groups = self._groups[declare.topic]
        if declare.removes:
            groups.pop(declare.group, None)
        else:
            group = groups.setdefault(declare.group, _Group(declare))
            group.settings, group.is_declared = declare, True
            group.dead_letter_topic = declare.dead_letter_topic or group.dead_letter_topic

    def _living(self, topic: str) -> list[_Group]:
        oldest_ms = self._cluster.now_ms() - GROUP_LIFETIME_MS
        return [
            one
            for one in self._groups[topic].values()
            if one.is_declared or one.last_request_ms > oldest_ms
        ]

    def consume(self, consume: v1.Consume) -> v1.StepResult:
        """Take a consumer's report, renew its lease, and give it the next message."""
        new = _Group(v1.Declare(topic=consume.topic, group=consume.group))
        group = self._groups[consume.topic].setdefault(consume.group, new)
        if consume.limit or consume.closes:
            self._skip_pause(group, consume)
        group.last_request_ms = now_ms = self._cluster.now_ms()
        # A renewal does not bring back a consumer that has lost its place.
        if consume.limit or consume.consumer in group.leases:
            group.leases[consume.consumer] = now_ms + consume.lease_ms
        if consume.held_max:
            group.pools[consume.consumer] = consume.closes
        result = v1.StepResult()
        reported = self._take_report(group, consume, result) + self._sweep_pools(group)
        self._note_jobs(group, consume)
        if consume.limit:
            self._end_leases(group, now_ms)
            self._deliver(group, consume, result)
        elif consume.is_worker and consume.holding:
            self._time_out(group, consume.consumer)
            self._fail_untaken_tries(group, consume)
        result.ended[:] = [one for one in consume.holding if not self._holds(group, consume, one)]
        self._remove_handled(consume.topic, reported if result.messages else None)
        return result

    def _skip_pause(self, group: _Group, consume: v1.Consume) -> None:
        """Let a pause take no time for a consumer that asks again, and so waits for its end."""
        left_ms = group.awaited_ms.pop(consume.consumer, 0) - self._cluster.now_ms()
        if consume.limit and left_ms > 0:
            self._advance(left_ms / 1000)

    def _note_jobs(self, group: _Group, consume: v1.Consume) -> None:
        """Free the places of a consumer's overdue jobs that have ended, and take a shorter time-out."""
        self._end_overdue_jobs(group, consume.consumer, consume.holding)
        if consume.job_timeout_ms == 1:
            # On a real clock, this millisecond is over before the next request.
            for message in self._held_by(group, consume.consumer):
                group.deliveries[message.id].ends_ms = self._cluster.now_ms()

    def _end_overdue_jobs(self, group: _Group, consumer: str, running: Container[str] = ()) -> None:
        """End the overdue jobs of a consumer, and give their messages the blocked attempts back."""
        for receipt, runner in list(group.overdue.items()):
            if runner != consumer or receipt in running:
                continue
            del group.overdue[receipt]
            delivery = group.deliveries[_id_in(receipt)]
            delivery.count -= delivery.blocked
            delivery.blocked = 0
            dead = self._stored(group.dead_letter_topic).get(delivery.letter_id)
            if dead is None or self._is_received(group.dead_letter_topic, dead):
                continue
            if (again := self._move_back(group, dead)) is not None:
                count = dead.failed_deliveries - dead.blocked
                group.deliveries[again.id] = _Delivery(count, history=dead.history)

    def _is_received(self, topic: str, message: _Message) -> bool:
        return any(
            message.id in group.acknowledged or group.deliveries[message.id].count > 0
            for group in self._living(topic)
        )

    def end_deliveries(self, consume: v1.Consume) -> v1.StepResult:
        """Take a report that names no consumer."""
        result = v1.StepResult()
        if (group := self._groups[consume.topic].get(consume.group)) is not None:
            self._remove_handled(consume.topic, self._take_report(group, consume, result))
        for receipt in consume.failed:
            self.check_unacknowledged(receipt)
        return result

    def check_unacknowledged(self, receipt: str) -> None:
        """Refuse a receipt that its own consumer has acknowledged."""
        if receipt in self._settled:
            why = (
                "the consumer has acknowledged the message already, so the message does not come again. "
                "A loop acknowledges a message when it asks for the next one: for a pool or a batch, "
                "turn auto_ack off"
            )
            raise Refusal("INVALID", "message_acknowledged", why)

    def _remove_handled(self, topic: str, ids: list[str] | None) -> None:
        """Remove those of some messages, or of all, that no group wants."""
        # A look at all messages for each delivery would make a long loop slow.
        stored, groups = self._stored(topic), self._living(topic)
        for message_id in list(stored) if ids is None else ids:
            if message_id in stored and not any(one.wants(stored[message_id]) for one in groups):
                self._remove(topic, stored[message_id])

    def _holds(self, group: _Group, consume: v1.Consume, receipt: str) -> bool:
        """Whether a receipt is the present one, and of the request's consumer if it names one."""
        holder = group.holders.get(_id_in(receipt))
        is_last = group.deliveries[_id_in(receipt)].receipt == receipt
        return holder is not None and is_last and consume.consumer in ("", holder)

    def _take_report(self, group: _Group, consume: v1.Consume, result: v1.StepResult) -> list[str]:
        """Note what a consumer has done with its messages. Gives their ids."""
        for receipt in consume.handled:
            if self._holds(group, consume, receipt):
                del group.holders[_id_in(receipt)]
                group.acknowledged.add(_id_in(receipt))
                self._settled.add(receipt)
            elif self._unhandled_with(group, _id_in(receipt)) is not None:
                result.lost.append(receipt)
        for receipt in consume.failed:
            if self._holds(group, consume, receipt):
                del group.holders[_id_in(receipt)]
                if (message := self._unhandled_with(group, _id_in(receipt))) is not None:
                    delay_ms = consume.delay_ms if consume.HasField("delay_ms") else None
                    self._fail(group, message, delay_ms, consume.error)
        for receipt in consume.returned:
            if self._holds(group, consume, receipt):
                del group.holders[_id_in(receipt)]
                group.deliveries[_id_in(receipt)].count -= 1
        if consume.closes:
            kept = {_id_in(receipt) for receipt in consume.holding}
            for message in self._take_from(group, consume.consumer, kept):
                group.deliveries[message.id].count -= 1
            if consume.consumer not in group.holders.values():
                group.leases.pop(consume.consumer, None)
        return [_id_in(receipt) for receipt in (*consume.handled, *consume.failed)]

    def _sweep_pools(self, group: _Group) -> list[str]:
        """Take the handled and the cancelled messages from the pools. Gives their ids."""
        held = [one for one, holder in group.holders.items() if holder in group.pools]
        done = [one for one in held if self._unhandled_with(group, one) is None]
        for message_id in done:
            del group.holders[message_id]
            if message_id in group.acknowledged:
                self._settled.add(group.deliveries[message_id].receipt)
        for pool, has_ended in list(group.pools.items()):
            if has_ended and pool not in group.holders.values():
                del group.pools[pool]
                group.leases.pop(pool, None)
        return done

    def _unhandled(self, group: _Group) -> Iterator[_Message]:
        return filter(group.wants, self._stored(group.settings.topic).values())

    def _unhandled_with(self, group: _Group, message_id: str) -> _Message | None:
        message = self._stored(group.settings.topic).get(message_id)
        return message if message is not None and group.wants(message) else None

    def _delivered(self, group: _Group, receipt: str) -> _Message | None:
        """Find the unhandled message whose last delivery has a receipt."""
        is_last = group.deliveries[_id_in(receipt)].receipt == receipt
        return self._unhandled_with(group, _id_in(receipt)) if is_last else None

    def _held_by(self, group: _Group, consumer: str) -> list[_Message]:
        held = [message_id for message_id, holder in group.holders.items() if holder == consumer]
        return [message for one in held if (message := self._unhandled_with(group, one))]

    def _take_from(self, group: _Group, consumer: str, kept: Container[str] = ()) -> list[_Message]:
        """End the holds of a consumer. Gives the messages that it has not handled."""
        messages = [message for message in self._held_by(group, consumer) if message.id not in kept]
        group.holders = {one: by for one, by in group.holders.items() if by != consumer or one in kept}
        return messages

    def _time_out(self, group: _Group, only: str = "") -> None:
        """End the deliveries that have timed out: those of one consumer, or of all."""
        now_ms = self._cluster.now_ms()
        for held, consumer in list(group.holders.items()):
            delivery = group.deliveries[held]
            if not 0 < delivery.ends_ms <= now_ms or only not in ("", consumer):
                continue
            del group.holders[held]
            if (message := self._unhandled_with(group, held)) is not None:
                if consumer in group.pools or delivery.skips_timeout_pause:
                    self._fail(group, message, 0, "the job has timed out")
                else:
                    self._fail(group, message, None, "the job has timed out", delivery.ends_ms)
            if delivery.counts_overdue:
                group.overdue[delivery.receipt] = consumer
            elif consumer not in group.holders.values():
                group.leases.pop(consumer, None)
        for receipt in group.overdue:
            if (message := self._unhandled_with(group, _id_in(receipt))) is not None:
                self._fail_blocked_tries(group, message)

    def _fail_blocked_tries(self, group: _Group, message: _Message) -> None:
        while (ends_ms := group.blocked_try_ends_ms(message)) and ends_ms <= self._cluster.now_ms():
            self._fail_try(group, message, ends_ms)

    def _fail_untaken_tries(self, group: _Group, consume: v1.Consume) -> None:
        """Count one try of each hanging message that no thread has taken, because all threads hang."""
        if group.holders or group.is_paused or not group.settings.deliveries_max:
            return
        # The free threads of a drain ask only between its jobs.
        if consume.skips_timeout_pause:
            return
        now_ms = self._cluster.now_ms()
        for receipt in consume.holding:
            message = self._unhandled_with(group, _id_in(receipt))
            if message is not None and receipt in group.overdue:
                delivery = group.deliveries[message.id]
                if delivery.ends_ms and delivery.next_try_ends_ms() <= now_ms:
                    self._fail_try(group, message, now_ms)

    def _fail_try(self, group: _Group, message: _Message, ends_ms: int) -> None:
        """End a try that has never begun."""
        delivery = group.deliveries[message.id]
        delivery.count += 1
        delivery.blocked += 1
        delivery.host = ""
        delivery.history = [past for past in delivery.history if past.error != BLOCKED]
        self._fail(group, message, None, BLOCKED, ends_ms)

    def _end_leases(self, group: _Group, now_ms: int) -> None:
        self._time_out(group)
        for consumer in [one for one, ends_ms in group.leases.items() if ends_ms <= now_ms]:
            del group.leases[consumer]
            self._end_overdue_jobs(group, consumer)
            for message in self._take_from(group, consumer):
                self._fail(group, message, 0, "the lease has ended")

    def _fail(
        self, group: _Group, message: _Message, pause_ms: int | None, error: str, at_ms: int = 0
    ) -> None:
        """End a delivery without an acknowledgement. After the last one, make a dead letter."""
        settings, delivery, now_ms = (
            group.settings,
            group.deliveries[message.id],
            at_ms or self._cluster.now_ms(),
        )
        past = v1.PastDelivery(
            host=delivery.host, began_ms=delivery.began_ms, ended_ms=now_ms, error=error
        )
        delivery.history = [*delivery.history, past][-HISTORY_MAX:]
        if 0 < settings.deliveries_max <= delivery.count:
            dead = self._add_copy(settings.dead_letter_topic, message)
            dead.failed_in = settings.topic, settings.group
            dead.failed_deliveries = delivery.count
            dead.own_keys = (*message.own_keys, dead.id)
            dead.history = delivery.history
            dead.blocked = delivery.blocked
            for job in (group.deliveries[_id_in(receipt)] for receipt in group.overdue):
                if dead.blocked and job.first_id == message.first_id:
                    job.letter_id = dead.id
            group.acknowledged.add(message.id)
        elif pause_ms is not None:
            delivery.paused_until_ms = now_ms + pause_ms
        else:
            first_ms = settings.pause_ms or PAUSE_MS
            longest_ms = settings.pause_max_ms or max(PAUSE_MAX_MS, first_ms)
            delivery.paused_until_ms = now_ms + min(first_ms << (delivery.count - 1), longest_ms)
        delivery.place = delivery.paused_until_ms, next(self._numbers)

    def _deliver(self, group: _Group, consume: v1.Consume, result: v1.StepResult) -> None:
        # A consumer that asks while it holds a message has lost the reply.
        held = self._held_by(group, consume.consumer)
        for message in held:
            if group.deliveries[message.id].receipt not in consume.holding:
                result.messages.append(_shown(message, group.deliveries[message.id]))
                return
        # A job of this very consumer may have timed out.
        group.leases.setdefault(consume.consumer, self._cluster.now_ms() + consume.lease_ms)
        if not self._may_take(group, consume.consumer):
            return
        if (free := self._next_free(group, consume.consumer, held, result)) is None:
            return
        own_jobs = len(held) + list(group.overdue.values()).count(consume.consumer)
        is_group_full = 0 < group.settings.limit <= len(group.holders) + len(group.overdue)
        if is_group_full or 0 < consume.held_max <= own_jobs:
            result.is_held_up = True
        else:
            self._hand_out(group, consume, free)
            result.messages.append(_shown(free, group.deliveries[free.id]))

    def _may_take(self, group: _Group, consumer: str) -> bool:
        if group.is_paused:
            return False
        # A consumer whose job has timed out is no longer the active one.
        working = (one for one in group.leases if one not in group.overdue.values())
        return group.settings.shared or next(working, consumer) == consumer

    def _next_free(
        self, group: _Group, consumer: str, held: list[_Message], result: v1.StepResult
    ) -> _Message | None:
        """Find the message that has waited longest. Without one, the result says what is in the way."""
        now_ms = self._cluster.now_ms()
        blocked = {group.deliveries[one].lane for one in group.holders if group.settings.shared}
        own_lanes = {group.deliveries[message.id].lane for message in held}
        pause_ends_ms, places = [], {}
        for message in self._unhandled(group):
            lane, delivery = group.lane_of(message), group.deliveries[message.id]
            if message.due_ms > now_ms or message.id in group.holders:
                continue
            if lane in blocked:
                result.is_held_up |= bool(lane) and lane in own_lanes
                continue
            blocked.add(lane)
            if delivery.paused_until_ms > now_ms:
                pause_ends_ms.append(delivery.paused_until_ms)
                continue
            copies, is_behind_key = group.overdue_in(message)
            if copies >= COPIES_MAX or is_behind_key:
                pause_ends_ms += filter(None, [group.blocked_try_ends_ms(message)])
                continue
            places[delivery.place or (message.due_ms, message.number)] = message
            # No later message has an earlier place than one that comes for the first time.
            if delivery.place is None:
                break
        if places:
            return places[min(places)]
        if pause_ends_ms:
            group.awaited_ms[consumer] = min(pause_ends_ms)
            result.is_pending = True
        return None

    def _hand_out(self, group: _Group, consume: v1.Consume, message: _Message) -> None:
        delivery, now_ms = group.deliveries[message.id], self._cluster.now_ms()
        group.holders[message.id] = consume.consumer
        delivery.lane = group.lane_of(message)
        # The message is no longer blocked, so only the attempts that have begun count.
        delivery.count += 1 - delivery.blocked
        delivery.blocked = 0
        delivery.receipt = f"{message.id}~{next(self._numbers)}"
        delivery.host = consume.host
        delivery.began_ms = now_ms
        delivery.ends_ms = now_ms + consume.job_timeout_ms if consume.job_timeout_ms else 0
        delivery.counts_overdue = consume.counts_overdue
        delivery.skips_timeout_pause = consume.skips_timeout_pause
        delivery.first_id = message.first_id

    def acknowledged_by(self, ack: v1.Ack) -> tuple[set[str], str] | None:
        """Give a group's acknowledged ids, and the id to add. ``None`` if the message is lost."""
        group = self._groups[ack.topic].get(ack.group)
        message = None if group is None else self._delivered(group, ack.receipt)
        if group is None or message is None or message.id not in group.holders:
            return None
        if self._is_cancelled(message):
            self._remove(ack.topic, message)
            return None
        return group.acknowledged, message.id

    def _dead_letters(self, group: _Group) -> list[_Message]:
        names = group.settings.topic, group.settings.group
        stored = self._stored(group.dead_letter_topic)
        letters = [message for message in stored.values() if message.failed_in == names]
        if handlers := self._living(group.dead_letter_topic):
            return [letter for letter in letters if any(handler.wants(letter) for handler in handlers)]
        return letters

    def groups(self, asked: v1.Groups) -> v1.StepResult:
        """List groups with their counts."""
        result, now_ms = v1.StepResult(), self._cluster.now_ms()
        for topic in [asked.topic] if asked.topic else sorted(self._groups):
            for group in sorted(self._living(topic), key=lambda one: one.settings.group):
                unhandled = list(self._unhandled(group))
                due = [message for message in unhandled if message.due_ms <= now_ms]
                overdue = len(group.overdue) if group.settings.shared else 0
                late = sum(0 < group.deliveries[held].ends_ms <= now_ms for held in group.holders)
                result.group_details.add(overdue=overdue + late)
                result.groups.add(
                    topic=topic,
                    group=group.settings.group,
                    backlog=len(due),
                    oldest_age_ms=now_ms - due[0].due_ms if due else 0,
                    dead_letters=len(self._dead_letters(group)),
                    dead_letter_topic=group.dead_letter_topic,
                    is_declared=group.is_declared,
                    delayed=len(unhandled) - len(due),
                    held=sum(message.id in group.holders for message in due) + overdue,
                    shared=group.settings.shared,
                    limit=group.settings.limit,
                    is_paused=group.is_paused,
                )
        return result

    def peek(self, peek: v1.Peek) -> v1.StepResult:
        """List the unhandled messages of a group, or its dead letters."""
        result = v1.StepResult()
        if (group := self._groups[peek.topic].get(peek.group)) is not None:
            for message in self._dead_letters(group) if peek.dead_letters else self._unhandled(group):
                if peek.message_id in ("", message.first_id):
                    own = group.deliveries[message.id]
                    count = message.failed_deliveries if peek.dead_letters else own.count
                    result.messages.append(_shown(message, _Delivery(count)))
                    result.messages[-1].history.extend(
                        message.history if peek.dead_letters else own.history
                    )
        return result

    def redrive(self, redrive: v1.Redrive) -> v1.StepResult:
        """Send dead letters to their group again."""
        result = v1.StepResult()
        if (group := self._groups[redrive.topic].get(redrive.group)) is not None:
            for dead in self._dead_letters(group):
                if not redrive.message_ids or dead.first_id in redrive.message_ids:
                    result.redriven += self._move_back(group, dead) is not None
        return result

    def _move_back(self, group: _Group, dead: _Message) -> _Message | None:
        """Turn a dead letter into a message for its group alone. A cancelled one only goes."""
        self._remove(group.dead_letter_topic, dead)
        if self._is_cancelled(dead):
            return None
        again = self._add_copy(group.settings.topic, dead)
        again.only_for = group.settings.group
        again.own_keys = dead.own_keys[:-1]
        return again

    def manage(self, manage: v1.Manage) -> v1.StepResult:
        """Pause or resume a group, or drop messages."""
        groups = [one for one in self._living(manage.topic) if manage.group in ("", one.settings.group)]
        if manage.group and not groups:
            why = f"the topic {quoted(manage.topic)} has no group {quoted(manage.group)}"
            raise Refusal("INVALID", "unknown_group", why)
        if manage.action in (v1.ACTION_PAUSE, v1.ACTION_RESUME):
            groups[0].is_paused = manage.action == v1.ACTION_PAUSE
            return v1.StepResult()
        dropped = sum(self._drop(group, manage) for group in groups)
        if not manage.dead_letters:
            dropped += 0 if groups else len(self._stored(manage.topic))
            self._remove_handled(manage.topic, None)
        return v1.StepResult(dropped=dropped)

    def _drop(self, group: _Group, manage: v1.Manage) -> int:
        if manage.action == v1.ACTION_DROP:
            ids = set(manage.message_ids)
            waiting = [message for message in self._unhandled(group) if message.first_id in ids]
            dead = [message for message in self._dead_letters(group) if message.first_id in ids]
        else:
            waiting = [] if manage.dead_letters else list(self._unhandled(group))
            dead = self._dead_letters(group) if manage.dead_letters else []
        for message in waiting:
            group.acknowledged.add(message.id)
            consumer = group.holders.pop(message.id, None)
            if consumer is not None and group.settings.shared and consumer not in group.pools:
                group.overdue[group.deliveries[message.id].receipt] = consumer
        for message in dead:
            self._remove(group.dead_letter_topic, message)
        return len(waiting) + len(dead)


def _shown(message: _Message, delivery: _Delivery) -> v1.QueuedMessage:
    return v1.QueuedMessage(
        id=message.first_id,
        idempotency_key=(message.first_id, *message.own_keys)[-1],
        payload=message.payload,
        key=message.key,
        deliveries=delivery.count,
        receipt=delivery.receipt,
    )
