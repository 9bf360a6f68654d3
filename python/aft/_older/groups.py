"""Messages and their groups as plain keys, for sidecars that do not know them."""

from __future__ import annotations

import itertools
import os
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING

from aft._older import steps
from aft._older.keys import PAGE_KEYS, Keys
from aft._protocol.arguments import DELETION, RESERVED, UNLIMITED, Lifetime
from aft._wire import v1_pb2 as v1
from aft.errors import (
    InvalidRequest,
)
from aft.ids import (
    escaped,
)

if TYPE_CHECKING:
    from aft._older.adapter import Spelling

GROUP_LIFETIME: Lifetime = {"ttl_ms": 7 * 86_400_000}
"""For so long, messages wait for a group that was not declared and does not consume."""

RENEWAL_S = 3600.0
"""How often a consumer that waits renews the lifetime of its group, in seconds."""
PAGE_MESSAGES = 20
"""The most messages that one request looks at."""


_message_numbers = itertools.count()
_renewed_s: dict[tuple[str, str], float] = {}


def emit(keys: Keys, topic: str, payload: bytes) -> str:
    """Write a message of an escaped topic. Returns its id, which sorts by the time."""
    # The number keeps the order of messages for which the clock shows the same time.
    message_id = f"{time.time_ns():020d}-{next(_message_numbers) % 1_000_000:06d}-{os.urandom(4).hex()}"
    keys.put({f"{RESERVED}messages/{topic}/{message_id}": payload}, UNLIMITED, steps.Emit)
    return message_id


class Group:
    """A group of a topic. Messages, groups and acknowledgements are keys.

    The last group that acknowledges a message deletes the message and its acknowledgements.
    """

    def __init__(self, spelling: Spelling, topic: str, name: str) -> None:
        self._keys = spelling
        self._topic, self._name = escaped(topic), escaped(name)
        self._messages, self._groups = (
            f"{RESERVED}messages/{self._topic}/",
            f"{RESERVED}groups/{self._topic}/",
        )
        self._declaration_key = f"{RESERVED}groups/{self._topic}.declared/{self._name}"
        self._declaration: v1.Declaration | None = None

    def declare(self, declare: v1.Declare) -> None:
        if declare.dead_letter_topic == declare.topic:
            raise InvalidRequest("a topic is not its own dead-letter topic")
        settings = v1.Declaration(
            deliveries_max=declare.deliveries_max, dead_letter_topic=escaped(declare.dead_letter_topic)
        )
        writes = {self._groups + self._name: b"", self._declaration_key: settings.SerializeToString()}
        self._keys.put_alone(writes, DELETION if declare.removes else UNLIMITED)

    def receive(self, receive: v1.Receive, result: v1.StepResult) -> None:
        self._join(is_new=not (receive.start_after or receive.wait_ms))
        self._acknowledge(receive.acknowledge)
        if not receive.limit:
            return
        # After the last page, begin again: a transaction may commit after one with later messages.
        for after in dict.fromkeys((receive.start_after, "")):
            page = self._keys.scan(self._messages, after and self._messages + after, PAGE_MESSAGES)
            for message_id in self._unhandled(
                [key.removeprefix(self._messages) for key, _ in page.items]
            ):
                payload = self._keys.value(self._messages + message_id)
                if payload is not None and self._may_deliver(message_id, payload):
                    result.entries.add(key=message_id, value=payload)
                    result.next = message_id
                    return
            if page.next:
                result.next = page.next.removeprefix(self._messages)
                return

    def _join(self, is_new: bool) -> None:
        own, now_s = self._groups + self._name, time.monotonic()
        found = self._keys.get([own, self._declaration_key])
        if (declared := found[self._declaration_key].value) is not None:
            self._declaration = v1.Declaration.FromString(declared)
        elif (
            is_new
            or found[own].value is None
            or now_s > _renewed_s.get((self._keys.sidecar.address, own), -RENEWAL_S) + RENEWAL_S
        ):
            self._keys.put_alone({own: b""}, GROUP_LIFETIME)
            _renewed_s[self._keys.sidecar.address, own] = now_s

    def _unhandled(self, message_ids: list[str]) -> list[str]:
        found = self._keys.get([self._acknowledgement(one, self._name) for one in message_ids])
        handled = [
            one for one in message_ids if found[self._acknowledgement(one, self._name)].value is not None
        ]
        # Groups that acknowledge at the same time do not see each other, and leave the message to later.
        self._acknowledge(handled, is_noted=True)
        return [one for one in message_ids if one not in handled]

    def _acknowledge(self, message_ids: Sequence[str], is_noted: bool = False) -> None:
        # These groups include all that existed at the commit of the messages.
        others = [name for name in self._all_groups() if name != self._name] if message_ids else []
        for one in message_ids:
            own, theirs = (
                self._acknowledgement(one, self._name),
                [self._acknowledgement(one, name) for name in others],
            )
            if self._declaration is not None and self._declaration.deliveries_max and not is_noted:
                self._keys.put_alone({f"{own}.deliveries": b""}, DELETION)
            if all(item.value is not None for item in self._keys.get(theirs).values()):
                self._keys.put_alone(dict.fromkeys((self._messages + one, own, *theirs), b""), DELETION)
            elif not is_noted:
                self._keys.put_alone(
                    {own: b""}, GROUP_LIFETIME if self._declaration is None else UNLIMITED
                )

    def _all_groups(self) -> list[str]:
        pages = [self._keys.scan(self._groups, "", PAGE_KEYS)]
        while pages[-1].next:
            pages.append(self._keys.scan(self._groups, pages[-1].next, PAGE_KEYS))
        return [key.removeprefix(self._groups) for page in pages for key, _ in page.items]

    def _may_deliver(self, message_id: str, payload: bytes) -> bool:
        """Count a delivery, or move a message that has had all its deliveries to the dead letters."""
        if self._declaration is None or not self._declaration.deliveries_max:
            return True
        key = f"{self._acknowledgement(message_id, self._name)}.deliveries"
        deliveries = int(self._keys.value(key) or 0)
        if deliveries < self._declaration.deliveries_max:
            self._keys.put_alone({key: b"%d" % (deliveries + 1)}, GROUP_LIFETIME)
            return True
        self._keys.put_alone(
            {f"{RESERVED}messages/{self._declaration.dead_letter_topic}/{message_id}": payload},
            UNLIMITED,
        )
        self._acknowledge([message_id])
        return False

    def _acknowledgement(self, message_id: str, group: str) -> str:
        return f"{RESERVED}acknowledged/{self._topic}/{message_id}/{group}"
