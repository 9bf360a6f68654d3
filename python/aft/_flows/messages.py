"""Takes the messages of a topic, and declares its groups."""

from __future__ import annotations

import math
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING

from aft._flows import autocommit, retries
from aft._flows.settings import Settings, checked_deadline
from aft._protocol.arguments import checked_name
from aft._protocol.flow import Flow, Poll, Request
from aft._protocol.sidecar import Sidecar
from aft._wire import v1_pb2 as v1
from aft.errors import InvalidRequest, WrongType

if TYPE_CHECKING:
    pass


RECEIVE_WAIT_S = 5.0
"""How long one request of a consumer waits for a message, in seconds."""

POLL_S = 0.25
"""How often a consumer that waits asks a sidecar that cannot wait, in seconds."""


@dataclass(frozen=True)
class Message:
    """A message that a committed transaction has emitted."""

    id: str
    """A receiver that remembers the ids can ignore a message that it receives again."""

    topic: str
    payload: bytes


class Consumer:
    """Takes a topic's messages for a group. Each request acknowledges the last message."""

    def __init__(
        self, settings: Settings, topic: str, group: str, poll: float | None, wait: float | None
    ) -> None:
        self._settings = settings
        self._receive = v1.Receive(
            topic=checked_name(topic, "topic"), group=checked_name(group, "group"), limit=1
        )
        # Written so that NaN is refused, too.
        if poll is not None and not poll > 0:
            raise InvalidRequest(f"poll is {poll}, and must be more than 0 seconds")
        if wait is not None and checked_deadline(wait) < 0:
            raise InvalidRequest(f"wait is {wait}, and must be at least 0 seconds")
        self._poll_s = poll or POLL_S
        self._wait_s = wait if wait is not None else 0.0 if poll is None else math.inf

    def take(self, sidecar: Sidecar) -> Flow[Message | None]:
        """Acknowledge the last message, and give the next one. ``None`` if none has come in time."""
        settings, receive = self._settings, self._receive
        until, began_s = settings.clock() + self._wait_s, time.monotonic()
        while True:
            asked_s = settings.clock()
            wait_s = max(min(until - asked_s, RECEIVE_WAIT_S), 0.0)
            receive.wait_ms = math.ceil(wait_s * 1000)
            fields = Request(steps=[v1.Step(receive=receive)]).SerializeToString()
            result = (yield from autocommit.read(settings, sidecar, fields, False, wait_s)).results[0]
            receive.start_after, receive.acknowledge[:] = (
                result.next,
                [one.key for one in result.entries],
            )
            if result.entries:
                return Message(result.entries[0].key, receive.topic, result.entries[0].value)
            now_s = settings.clock()
            if not result.next and now_s >= until:
                return None
            if not result.next and now_s < asked_s + wait_s / 2:
                # This sidecar cannot wait.
                pause = Poll(min(self._poll_s, until - now_s))
                pause.left_s, pause.began_s = until - now_s, began_s
                yield pause


def declare(
    settings: Settings, topic: str, group: str, deliveries_max: int | None, dead_letter_topic: str | None
) -> Flow[None]:
    """Create or change a group."""
    step = v1.Declare(topic=checked_name(topic, "topic"), group=checked_name(group, "group"))
    if (deliveries_max is None) != (dead_letter_topic is None):
        raise InvalidRequest("a group needs both deliveries_max and dead_letter_topic, or neither")
    if deliveries_max is not None and dead_letter_topic is not None:
        if isinstance(deliveries_max, bool) or not isinstance(deliveries_max, int):
            raise WrongType(f"deliveries_max must be an int, not {type(deliveries_max).__name__}")
        if not 1 <= deliveries_max < 1 << 32:
            raise InvalidRequest(
                f"deliveries_max is {deliveries_max}, and must be from 1 to {(1 << 32) - 1}"
            )
        step.deliveries_max, step.dead_letter_topic = (
            deliveries_max,
            checked_name(dead_letter_topic, "dead_letter_topic"),
        )
    yield from retries.ask_patiently(settings, Request(steps=[v1.Step(declare=step)]))


def remove_group(settings: Settings, topic: str, group: str) -> Flow[None]:
    """Remove a group."""
    step = v1.Declare(
        topic=checked_name(topic, "topic"), group=checked_name(group, "group"), removes=True
    )
    yield from retries.ask_patiently(settings, Request(steps=[v1.Step(declare=step)]))
