"""The topics and groups of the fake. A message is a key, so it exists once its transaction commits."""

from __future__ import annotations

import collections
import itertools
import time
from dataclasses import dataclass, field

from aft._protocol.arguments import RESERVED
from aft._wire import v1_pb2 as v1
from aft.ids import escaped
from aft.testing._cluster import Cluster, Range, Stored

GROUP_LIFETIME_MS = 7 * 86_400_000
"""For so long, messages wait for a group that was not declared and does not consume."""


@dataclass
class _Group:
    #: The settings of a declared group.
    declared: v1.Declare | None = None
    last_request_ms: int = 0
    acknowledged: set[str] = field(default_factory=set)
    deliveries: collections.Counter[str] = field(default_factory=collections.Counter)


def _prefix_of(topic: str) -> str:
    return f"{RESERVED}messages/{escaped(topic)}/"


class Outbox:
    """The groups of all topics."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._numbers = itertools.count()
        #: By topic, then by name.
        self._groups: dict[str, dict[str, _Group]] = collections.defaultdict(dict)

    def message_for(self, emit: v1.Emit) -> tuple[str, v1.Change]:
        """Give the id of a new message, which sorts by the time, and its write."""
        message_id = f"{time.time_ns():020d}-{next(self._numbers):06d}"
        return message_id, v1.Change(key=_prefix_of(emit.topic) + message_id, value=emit.payload)

    def declare(self, declare: v1.Declare) -> None:
        """Create, change or remove a group."""
        groups = self._groups[declare.topic]
        if declare.removes:
            groups.pop(declare.group, None)
        else:
            groups.setdefault(declare.group, _Group()).declared = declare

    def receive(self, receive: v1.Receive) -> v1.StepResult:
        """Acknowledge messages, and give the next one."""
        group = self._groups[receive.topic].setdefault(receive.group, _Group())
        group.last_request_ms = self._cluster.now_ms()
        group.acknowledged.update(receive.acknowledge)
        waiting = self._remove_handled(receive.topic)
        # After the newest message, begin again: a transaction may commit after one with later messages.
        for message_id in sorted(waiting, key=lambda one: (one <= receive.start_after, one)):
            if message_id not in group.acknowledged and self._may_deliver(group, message_id, waiting):
                entry = v1.Entry(key=message_id, value=waiting[message_id])
                return v1.StepResult(entries=[entry], next=message_id)
        return v1.StepResult()

    def _remove_handled(self, topic: str) -> dict[str, bytes]:
        """Delete the messages that all groups have acknowledged. Gives the others by their ids."""
        versions, prefix = self._cluster.versions, _prefix_of(topic)
        oldest_ms = self._cluster.now_ms() - GROUP_LIFETIME_MS
        groups = [
            one
            for one in self._groups[topic].values()
            if one.declared or one.last_request_ms > oldest_ms
        ]
        waiting = {}
        for key in versions.keys_in(Range(prefix, "", "")):
            message_id, payload = key.removeprefix(prefix), (versions.latest(key) or Stored(None)).value
            if all(message_id in group.acknowledged for group in groups):
                versions.forget(key)
            elif payload is not None:
                waiting[message_id] = payload
        return waiting

    def _may_deliver(self, group: _Group, message_id: str, waiting: dict[str, bytes]) -> bool:
        """Count a delivery, or move a message that has had all its deliveries to the dead letters."""
        declared = group.declared
        group.deliveries[message_id] += 1
        if declared is None or not 0 < declared.deliveries_max < group.deliveries[message_id]:
            return True
        dead = f"{_prefix_of(declared.dead_letter_topic)}{message_id}-{escaped(declared.group)}"
        self._cluster.versions.commit({dead: waiting[message_id]})
        group.acknowledged.add(message_id)
        return False
