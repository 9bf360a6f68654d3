"""The consumer of one thread of a worker."""

from __future__ import annotations

from aft import _telemetry
from aft._flows.base import retries
from aft._flows.queue.consumers import Consumer
from aft._flows.queue.messages import Message
from aft._flows.requests.waiting import Wait, is_passing
from aft._protocol.flow import Flow, Request, known
from aft._wire import v1_pb2 as v1
from aft.errors import AftError

DRAIN_LOOKS = 20
"""How often a draining consumer asks a sidecar that says only that a message is pending."""

RENEWAL_PAUSE_MIN_S = 1.0
"""A short time-out makes renewals no more frequent than this, in seconds."""


class WorkerConsumer(Consumer):
    """Tells the sidecar that other jobs run in its process, and when one runs alone."""

    must_run_alone = False
    """Whether the present message may have killed its last worker."""

    _alone_receipt = ""

    def _step(self) -> v1.Step:
        step = super()._step()
        step.consume.is_worker = True
        return step

    def _note_result(self, result: v1.StepResult) -> None:
        if result.messages:
            self.must_run_alone = result.messages[0].must_run_alone

    def _renewal(self) -> v1.Step:
        step = super()._renewal()
        step.consume.runs_alone = self._alone_receipt in step.consume.holding
        return step

    def _renewal_pause_s(self) -> float:
        pause_s = super()._renewal_pause_s()
        if not self._loop.job_timeout_ms:
            return pause_s
        # If all threads hang, only renewals let their jobs time out.
        return min(pause_s, max(self._loop.job_timeout_ms / 1000, RENEWAL_PAUSE_MIN_S))

    def begin_alone(self) -> Flow[bool]:
        """Say that the present job begins, alone. ``False`` if the message was lost while it waited."""
        self._alone_receipt = self._held
        result = yield from self._tell(self._renewal())
        return not result.lost

    def give_back(self) -> Flow[None]:
        """Return the present message, whose job has not begun."""
        step = self._step()
        step.consume.returned[:] = self._holding()
        self._held = ""
        yield from self._tell(step)

    def report(self) -> Flow[None]:
        """Report the end of the present job, and take no further message yet."""
        self._end_body()
        step = self._step()
        self._add_reports(step)
        yield from self._tell(step)

    def _tell(self, step: v1.Step) -> Flow[v1.StepResult]:
        """Send a request that the consumer's next one makes up for, if it fails."""
        self._sidecar_renewals.ask_in(step)
        try:
            reply = yield from retries.ask_patiently(self._line.settings, Request(steps=[step]))
        except AftError as error:
            if not is_passing(error):
                raise
            _telemetry.logger().info("%s cannot report on its job: %s", self._loop.what, error.message)
            return v1.StepResult()
        return reply.results[0]


class DrainingConsumer(WorkerConsumer):
    """Takes the messages that are there now, and waits for none that is paused."""

    _pending_replies = 0

    def _step(self) -> v1.Step:
        step = super()._step()
        step.consume.skips_timeout_pause = True
        return step

    def _prepare(self, step: v1.Step, wait: Wait) -> Flow[bool]:
        # With 0, the sidecar would wait for a paused message.
        wait.request_ms_min = 1
        return super()._prepare(step, wait)

    def _accept(self, message: Message) -> Message:
        self._pending_replies = 0
        return super()._accept(message)

    def _goes_on_after(self, result: v1.StepResult, wait: Wait) -> Flow[bool]:
        # A real sidecar also says `is_pending` while it has not looked at all messages.
        self._pending_replies += 1
        may_find_more = result.is_pending and not self._line.transport.is_in_memory
        return known(may_find_more and self._pending_replies < DRAIN_LOOKS)
