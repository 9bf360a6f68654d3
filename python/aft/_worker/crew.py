"""The threads of one call of ``run`` or ``drain``.

Each thread is a consumer of its own. So a message is taken only by a thread that is free, and the
request for the next message reports the end of the last one.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import inspect
import math
import queue
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from aft import _django, _telemetry
from aft._flows.base import retries
from aft._flows.queue.consumers import Loop
from aft._flows.queue.messages import Message, declare
from aft._flows.requests.waiting import LAST_WORD_S, Line, check_is_open
from aft._functions.calls import check_job_is_done
from aft._transport.background import InnerWaits
from aft._transport.driver import Driver
from aft._wire import v1_pb2 as v1
from aft._worker import coroutines, letters, removed_groups
from aft._worker.consumers import DrainingConsumer, WorkerConsumer
from aft._worker.job_lock import JobLock
from aft._worker.schedules import Schedule, Scheduler
from aft.client import Client
from aft.codecs import BYTES
from aft.errors import quoted

if TYPE_CHECKING:
    from aft.aio import AsyncClient

LOOK_S = 0.1
"""The pause between two looks for jobs that have timed out, in seconds."""

CANCELLATION_S = 5.0
"""How long a cancelled coroutine may take to end before it counts as hung, in seconds."""

DRAIN_TRIES = 10
"""How often ``drain`` runs a failing job that has no ``tries``."""

DRAIN_PAUSE_MS = 60_000
"""The pause of such a job after that. A short pause of its group would keep ``drain`` from ending."""


@dataclass
class Route:
    """A topic with its handler."""

    group: v1.Declare
    handler: Callable[[Message], object]
    threads: int
    timeout_s: float | None
    schedule: Schedule | None = None


@dataclass
class _TimedJob:
    message: Message
    #: When the job times out, by ``time.monotonic`` and by the client's clock, which may be the fake's.
    ends_s: float
    ends_by_client_s: float
    is_overdue: bool = False


@dataclass(eq=False)
class _Slot:
    """The place of one thread."""

    route: Route
    is_running: bool = False
    #: The job that runs now, if it has a time-out.
    job: _TimedJob | None = None

    @property
    def is_awaited(self) -> bool:
        """Whether the end of the run waits for this thread. A job that has timed out may never end."""
        job = self.job
        return self.is_running and not (job is not None and job.is_overdue)


class Crew:
    """Serves the routes once. The caller's thread only watches, so signals interrupt no job."""

    def __init__(
        self,
        client: Client[Any] | AsyncClient[Any],
        routes: list[Route],
        lease_s: float | None,
        event_loop: Callable[[], asyncio.AbstractEventLoop],
        users_loop: asyncio.AbstractEventLoop | None,
    ) -> None:
        transport = client._driver.transport
        self._driver = Driver(transport, transport.sleep)
        self._settings = dataclasses.replace(client._settings, codec=BYTES)
        self._client_waits = client._driver.waits
        self._waits = InnerWaits(self._client_waits)
        self._routes = routes
        self._lease_s = lease_s
        self._event_loop = event_loop
        self._users_loop = users_loop
        self._users_thread = threading.current_thread()
        self._slots = [_Slot(route) for route in routes for _ in range(route.threads)]
        self._job_lock = JobLock(lambda: self._waits.is_closed)
        #: Wakes the caller's thread. A signal handler may use this kind of queue.
        self._wake_ups: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._errors: list[BaseException] = []
        self._is_draining = False
        self._has_begun_a_job = False
        #: The topics that have had a job.
        self._begun_topics: set[str] = set()

    def stop(self) -> None:
        """End the threads' waits. Each thread ends after its job."""
        if not self._waits.is_closed:
            self._waits.close(lambda: None)

    def run(self) -> None:
        """Serve until `stop`."""
        with self._serving() as scheduler:
            stopped = threading.Event()
            clock = threading.Thread(
                target=self._guarded, args=(scheduler.run, stopped), name="aft-cron", daemon=True
            )
            clock.start()
            try:
                self._start_threads()
                while not self._waits.is_closed:
                    self._watch()
            finally:
                stopped.set()
            self._await_threads()
            clock.join(LAST_WORD_S)

    def drain(self) -> None:
        """Serve until no topic has a message. A job may emit to a topic whose threads have ended."""
        self._is_draining = True
        with self._serving() as scheduler:
            scheduler.emit_due()
            while not self._waits.is_closed:
                self._has_begun_a_job = False
                self._start_threads()
                self._await_threads()
                if not self._has_begun_a_job:
                    return

    @contextlib.contextmanager
    def _serving(self) -> Iterator[Scheduler]:
        driver, settings = self._driver, self._settings
        try:
            with self._client_waits.interrupted_by(self.stop):
                check_is_open(self._client_waits)
                _django.refuse_real_database(driver.transport)
                driver.drive(retries.greet(settings, driver.transport))
                for route in self._routes:
                    driver.drive(declare(settings, driver.transport, route.group))
                schedules = [route.schedule for route in self._routes if route.schedule]
                yield Scheduler(Client._with_driver(driver, settings), schedules)
        finally:
            self.stop()
            if self._errors:
                raise self._errors[0]

    def _start_threads(self) -> None:
        for slot in self._slots:
            if not slot.is_running:
                slot.is_running = True
                name = f"aft-worker {slot.route.group.topic}"
                threading.Thread(target=self._run_slot, args=(slot,), name=name, daemon=True).start()

    def _await_threads(self) -> None:
        while any(slot.is_awaited for slot in self._slots):
            self._watch()

    def _watch(self) -> None:
        """Wait a moment, and note the jobs that have timed out."""
        with contextlib.suppress(queue.Empty):
            self._wake_ups.get(timeout=LOOK_S)
        self._stop_if_loop_has_ended()
        now_s, transport = time.monotonic(), self._driver.transport
        for slot in self._slots:
            if (job := slot.job) is not None and not job.is_overdue and job.ends_s <= now_s:
                _telemetry.logger().warning("%s has timed out, and still runs", _named(job.message))
                if transport.is_in_memory:
                    # The fake's clock has stood still while the job ran.
                    transport.sleep(max(job.ends_by_client_s - self._settings.clock(), 0) + 0.002)
                job.is_overdue = True
                self._job_lock.release(slot)

    def _stop_if_loop_has_ended(self) -> bool:
        """Without its loop, the worker would fail or hold each message that it takes."""
        loop = self._users_loop
        has_ended = loop is not None and coroutines.has_ended(loop, self._users_thread)
        if has_ended and not self._waits.is_closed:
            _telemetry.logger().warning("a worker stops, because its event loop has ended")
            self.stop()
        return has_ended

    def _guarded(self, work: Callable[..., None], *arguments: object) -> None:
        """Let an error of a thread end the run. A worker that served only some topics would hide it."""
        try:
            work(*arguments)
        except BaseException as error:
            if self._waits.is_closed or self._client_waits.is_closed:
                _telemetry.logger().info("a thread of a stopping worker has failed: %s", quoted(error))
            else:
                self._errors.append(error)
                self.stop()

    def _run_slot(self, slot: _Slot) -> None:
        self._guarded(self._consume, slot)
        self._guarded(_django.close_connections)
        slot.is_running = False
        self._wake_ups.put(None)

    def _consume(self, slot: _Slot) -> None:
        route = slot.route
        wait_s, kind = (0, DrainingConsumer) if self._is_draining else (math.inf, WorkerConsumer)
        names = route.group.topic, route.group.group
        loop = Loop(*names, None, wait_s, self._lease_s, True, None, route.timeout_s)
        loop.has_jobs_elsewhere = True
        with contextlib.ExitStack() as last, self._driver.apart() as own:
            consumer = kind(loop, Line(self._settings, own.transport, self._waits, loop.what))
            last.callback(consumer.free_client)
            try:
                while (message := own.drive(consumer.take())) is not None:
                    self._has_begun_a_job = True
                    self._check_first_job(own, message.topic)
                    # Only a group that has lost the worker's options delivers a message so often.
                    if 0 < route.group.deliveries_max < message.deliveries:
                        own.drive(removed_groups.restore(self._settings, own.transport, route.group))
                    if not self._try_job(slot, own, consumer, message):
                        own.drive(consumer.give_back())
                        self._job_lock.wait_until_open()
            finally:
                own.drive(consumer.leave())

    def _check_first_job(self, own: Driver, topic: str) -> None:
        """Look for foreign dead letters. At the worker's start, their group may not exist yet."""
        if topic not in self._begun_topics:
            self._begun_topics.add(topic)
            groups = [route.group for route in self._routes]
            own.drive(letters.warn_if_shared(self._settings, topic, groups))

    def _try_job(self, slot: _Slot, own: Driver, consumer: WorkerConsumer, message: Message) -> bool:
        """Run a job, if the lock of the jobs lets it begin."""
        if self._stop_if_loop_has_ended():
            return False
        try:
            if consumer.must_run_alone:
                if not (self._job_lock.acquire_exclusive(slot) and own.drive(consumer.begin_alone())):
                    return False
            elif not self._job_lock.try_acquire_shared(slot):
                return False
            if (error := self._failure_of(slot, message)) is not None:
                _log_failure(slot.route, message, error)
                consumer.note_failure(error, self._pause_ms(slot.route, message))
            # The next job may kill the process, and this one would be blamed.
            if consumer.must_run_alone:
                own.drive(consumer.report())
            return True
        finally:
            self._job_lock.release(slot)

    def _failure_of(self, slot: _Slot, message: Message) -> BaseException | None:
        """Run a job. Gives its exception."""
        timeout_s = slot.route.timeout_s
        began_s = time.monotonic()
        if timeout_s is not None:
            slot.job = _TimedJob(message, began_s + timeout_s, self._settings.clock() + timeout_s)
        try:
            _django.close_dead_connections()
            result = slot.route.handler(message)
            if result is None or not inspect.isawaitable(result):
                check_job_is_done(result)
                return None
            if slot.job is not None:
                slot.job.ends_s += CANCELLATION_S
            job = coroutines.Job(result, began_s, timeout_s)
            return job.failure_on(self._event_loop(), self._stop_if_loop_has_ended)
        except BaseException as error:
            # Also `SystemExit`: one message must not end all workers, one after the other.
            return error
        finally:
            slot.job = None

    def _pause_ms(self, route: Route, message: Message) -> int | None:
        """Give the pause after a failure. ``None`` leaves it to the group."""
        if not self._is_draining:
            return None
        return 0 if route.group.deliveries_max or message.deliveries < DRAIN_TRIES else DRAIN_PAUSE_MS


def _named(message: Message) -> str:
    return f"the job of the message {message.id} of {quoted(message.topic)}"


def _log_failure(route: Route, message: Message, error: BaseException) -> None:
    tries = route.group.deliveries_max
    count = f"{message.deliveries} of {tries}" if tries else message.deliveries
    _telemetry.logger().error("%s has failed in try %s", _named(message), count, exc_info=error)
