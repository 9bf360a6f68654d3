"""A consumer's request recreates a removed group, but without the options of its worker."""

from __future__ import annotations

from aft import _telemetry
from aft._flows.base import retries
from aft._flows.base.settings import Settings
from aft._flows.queue.messages import declare
from aft._protocol.flow import Flow, Request
from aft._protocol.sidecar import Sidecar
from aft._wire import v1_pb2 as v1
from aft.errors import AftError, quoted


def restore(settings: Settings, sidecar: Sidecar, group: v1.Declare) -> Flow[None]:
    """Declare a group again if it has no declaration. One that a newer worker has made must stay."""
    try:
        if not (yield from _is_declared(settings, group)):
            yield from declare(settings, sidecar, group)
    except AftError as error:
        # The job can run without the options, and its next delivery tries again.
        text = "cannot restore the options of the group %s, so failing jobs may exceed `tries`: %s"
        _telemetry.logger().warning(text, quoted(group.group), error.message)


def _is_declared(settings: Settings, group: v1.Declare) -> Flow[bool]:
    step = v1.Step(groups=v1.Groups(topic=group.topic))
    while True:
        page = (yield from retries.ask(Request(steps=[step]), settings.deadline_s)).results[0]
        if any(one.group == group.group and one.is_declared for one in page.groups):
            return True
        if not page.next:
            return False
        step.groups.start_after = page.next
