"""The loop with ``auto_ack=False``, whose messages any thread or process ends."""

from __future__ import annotations

import contextlib
import math
import sys
from collections.abc import Iterable

from aft._flows.base import retries
from aft._flows.base.settings import Settings
from aft._flows.queue.consumers import JOB_TIMEOUT_BOUNDS_S, Consumer, Loop, exit_cause
from aft._flows.queue.messages import Message
from aft._flows.queue.pool_jobs import Jobs
from aft._flows.requests.waiting import LAST_WORD_S, Closed, Wait, await_sidecar
from aft._process import pid
from aft._protocol.flow import Flow, Request
from aft._transport.background import Waits
from aft._transport.driver import Driver, Transport
from aft._wire import v1_pb2 as v1
from aft.errors import AftError

ENDED_PAUSE_S = 1.0
"""The longest pause between two renewals after a loop's end. They tell when its last job is done."""

ROOM_PAUSE_S = 0.05
"""The pause between two looks whether a job that has timed out is over, in seconds."""


def kind_of_consumer(
    loop: Loop, settings: Settings, transport: Transport, waits: Waits, has_tasks: bool
) -> Flow[type[Consumer] | None]:
    """Choose the kind of consumer for a loop. ``None`` if the client was closed."""
    yield from loop.await_earlier_loops(has_tasks)
    try:
        yield from await_sidecar(settings, transport, waits, loop.new_wait(settings), loop.what)
    except Closed:
        return None
    if loop.held_max:
        return TimedPool if loop.job_timeout_ms else Pool
    return Consumer


class Pool(Consumer):
    """Acknowledges nothing, and renews its messages until the sidecar says that each has ended."""

    def _begin_in_this_process(self) -> None:
        super()._begin_in_this_process()
        self._receipts: dict[str, None] = {}
        #: Whether the loop itself has ended, and the program has not left it.
        self._has_ended = False

    def _holding(self) -> list[str]:
        return list(self._receipts.copy())

    def _accept(self, message: Message) -> Message:
        self._receipts[message.receipt] = None
        return message

    def _note_ended(self, receipts: Iterable[str]) -> None:
        for receipt in receipts:
            self._receipts.pop(receipt, None)

    def forget(self, receipt: str, is_confirmed: bool) -> None:
        """Wait for the confirmation: the sidecar sends a held message again if no request names it."""
        if is_confirmed:
            self._note_ended([receipt])
            if self._use.kept is not None and not self._receipts:
                self._finish()

    def take(self) -> Flow[Message | None]:
        """Give the next message, as soon as there is room for it. ``None`` ends the loop."""
        try:
            message = yield from super().take()
        except AftError:
            self._has_ended = True
            raise
        self._has_ended = message is None
        return message

    def leave(self) -> Flow[None]:
        """End the loop. The messages stay with their jobs."""
        if self._pid != pid() or sys.is_finalizing():
            return
        step = self._step()
        step.consume.holding[:] = self._holding()
        # A loop that was left may have given out a message that no job will end. Its lease runs out.
        keeps_messages = self._has_ended or self._line.waits.is_closed
        if keeps_messages and step.consume.holding:
            self._sidecar_renewals.ask_in(step)
        try:
            yield from self._close(step)
        finally:
            if keeps_messages and self._receipts:
                self._use.kept = self
                self._stop = self._repeat(self._renew_rest, min(self._renewal_pause_s(), ENDED_PAUSE_S))

    def _renew_rest(self) -> Flow[float | None]:
        pause_s = yield from self._renew(closes=True)
        if pause_s is not None and self._receipts:
            return min(pause_s, ENDED_PAUSE_S)
        self._finish()
        return None

    def leave_at_exit(self) -> None:
        """Give back the messages that no job has ended, so that they do not wait for the lease."""
        if self._pid != pid() or not self._receipts or self._use not in self._line.waits.uses:
            return
        step = self._step()
        step.consume.failed[:], step.consume.closes = self._begun(), True
        step.consume.error = exit_cause()
        self._receipts.clear()
        with contextlib.suppress(AftError):
            Driver(self._renewing).drive(retries.ask(Request(steps=[step]), LAST_WORD_S))

    def _begun(self) -> list[str]:
        """List the held messages whose jobs may have begun."""
        return self._holding()


class TimedPool(Pool):
    """A pool with ``job_timeout``. It times its jobs itself, because they may wait for a thread."""

    def _begin_in_this_process(self) -> None:
        loop = self._loop
        self._jobs = Jobs(self._line.settings.clock, loop.held_max, loop.job_timeout_ms / 1000)
        super()._begin_in_this_process()

    def _step(self) -> v1.Step:
        step = super()._step()
        # This ends the deliveries if a job keeps the interpreter lock for ever.
        step.consume.job_timeout_ms = math.ceil(
            min(self._jobs.longest_s, JOB_TIMEOUT_BOUNDS_S[1]) * 1000
        )
        return step

    def _accept(self, message: Message) -> Message:
        return self._jobs.add(super()._accept(message))

    def _begun(self) -> list[str]:
        return self._jobs.begun(self._holding())

    def _note_result(self, result: v1.StepResult) -> None:
        self._jobs.give_up(result.lost)
        super()._note_result(result)

    def _note_ended(self, receipts: Iterable[str]) -> None:
        for receipt in receipts:
            super()._note_ended([receipt])
            if not self._jobs.is_given_up(receipt):
                self._jobs.note_end(receipt)

    def forget(self, receipt: str, is_confirmed: bool) -> None:
        """Also learn that a job is over, even if its report fails."""
        self._jobs.note_end(receipt)
        super().forget(receipt, is_confirmed)

    def _prepare(self, step: v1.Step, wait: Wait) -> Flow[bool]:
        yield from self._give_back_late()
        while not (room := self._jobs.room()):
            if self._line.waits.is_closed or (self._loop.wait_s and not wait.left_s):
                return False
            wait.event_s = self._jobs.next_look_s()
            yield (wait if self._loop.wait_s else self._endless(wait)).poll(ROOM_PAUSE_S)
        step.consume.held_max = room
        wait.event_s = self._jobs.next_look_s()
        return (yield from super()._prepare(step, wait))

    def _give_back_late(self) -> Flow[None]:
        """Fail the jobs that have timed out. Return those that have not begun: they lose no try."""
        timed_out, waiting = self._jobs.late(self._holding())
        if not (timed_out or waiting):
            return
        step = self._step()
        step.consume.failed[:], step.consume.returned[:] = timed_out, waiting
        step.consume.error = f"the job has timed out after {self._loop.job_timeout_ms / 1000:g} s"
        step.consume.delay_ms = 0
        step.consume.holding[:] = sorted({*self._holding()} - {*timed_out, *waiting})
        self._sidecar_renewals.ask_in(step)
        self._jobs.give_up([*timed_out, *waiting])
        with contextlib.suppress(Closed):
            yield from self._line.ask(step, self._loop.new_wait(self._line.settings))
            self._note_ended([*timed_out, *waiting])

    def _renewal(self) -> v1.Step:
        """Time the jobs while the loop asks for no message."""
        step = super()._renewal()
        if self._is_taking:
            return step
        held = list(step.consume.holding)
        timed_out, waiting = self._jobs.late(held)
        self._jobs.give_up([*timed_out, *waiting])
        step.consume.returned[:] = waiting
        step.consume.holding[:] = [receipt for receipt in held if receipt not in waiting]
        # A late acknowledgement counts until a consumer asks for the message. So the sidecar has to end
        # these deliveries, and it can only end all of them together.
        if timed_out and timed_out == list(step.consume.holding):
            step.consume.job_timeout_ms = 1
        return step

    def _renewal_pause_s(self) -> float:
        return min(super()._renewal_pause_s(), max(self._jobs.next_look_s(), ROOM_PAUSE_S))
