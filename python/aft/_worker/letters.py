"""All groups of a topic have one default dead-letter topic, and a letter does not name its group."""

from __future__ import annotations

from collections.abc import Iterable

from aft import _telemetry
from aft._flows.base import retries
from aft._flows.base.settings import Settings
from aft._protocol.flow import Flow, Request
from aft._wire import v1_pb2 as v1
from aft.errors import AftError, quoted


def warn_if_shared(settings: Settings, topic: str, own: Iterable[v1.Declare]) -> Flow[None]:
    """Warn if a worker handles its own dead letters in ``topic``, and other groups send theirs there."""
    for declared in own:
        if declared.dead_letter_topic != topic:
            continue
        step = v1.Step(groups=v1.Groups(topic=declared.topic))
        try:
            reply = yield from retries.ask(Request(steps=[step]), settings.deadline_s)
        except AftError as error:
            _telemetry.logger().info("cannot list the groups of %s: %s", quoted(declared.topic), error)
            continue
        for other in reply.results[0].groups:
            if other.dead_letter_topic == topic and other.group != declared.group:
                _telemetry.logger().warning(
                    "the handler of %s also gets the dead letters of %s, and cannot tell them from "
                    "those of %s: give each group a dead_letter_topic of its own",
                    quoted(topic),
                    quoted(other.group),
                    quoted(declared.group),
                )
