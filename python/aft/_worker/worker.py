"""The worker as users see it."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, TypeVar

from aft._flows.queue.consumers import JOB_TIMEOUT_BOUNDS_S, LEASE_BOUNDS_S
from aft._flows.queue.messages import Message, checked_count, declaration
from aft._flows.requests.waiting import checked_seconds
from aft._protocol.arguments import checked_name
from aft._worker import signals
from aft._worker.coroutines import OwnLoop
from aft._worker.crew import Crew, Route
from aft._worker.schedules import Schedule
from aft.errors import InvalidRequest, WrongType, quoted

if TYPE_CHECKING:
    from aft.aio import AsyncClient
    from aft.client import Client

H = TypeVar("H", bound=Callable[[Message], object])

THREADS_MAX = 256
"""The most threads for one topic. Each has up to two connections to the sidecar."""


class Worker:
    """Runs a handler for each message of some topics, and for each time of some schedules.

    Any number of processes may run the same worker. They share the messages.
    """

    def __init__(
        self, client: Client[Any] | AsyncClient[Any], group: str, *, lease: float | None = None
    ) -> None:
        """Make a worker of a group. ``lease`` is that of `Client.consume`. No request is sent yet."""
        if not hasattr(client, "_with_driver"):
            raise WrongType(f"a worker takes a Client or an AsyncClient, not {type(client).__name__}")
        self._client = client
        self._group = checked_name(group, "group")
        self._lease_s = None if lease is None else checked_seconds(lease, "lease", *LEASE_BOUNDS_S)
        self._routes: dict[str, Route] = {}
        self._own_loop = OwnLoop()
        self._is_busy = threading.Lock()
        self._crew: Crew | None = None
        #: Whether `stop` has come before the `run` that another thread is about to begin.
        self._stops_next_run = False

    def on(
        self,
        topic: str,
        *,
        threads: int = 1,
        limit: int | None = None,
        timeout: float | None = None,
        tries: int | None = None,
        pause: float | None = None,
        pause_max: float | None = None,
        dead_letter_topic: str | None = None,
    ) -> Callable[[H], H]:
        """Decorate the handler of a topic: a function or a coroutine function that takes a `Message`.

        If the handler returns, the message is acknowledged. If it raises, the exception goes to the log
        and to the message's history, and the message comes again after a pause.

        This worker runs up to ``threads`` jobs of the topic at once, and all workers of the group run up
        to ``limit``. After ``timeout`` seconds, a job has failed. A coroutine is cancelled then. A
        function cannot be stopped, so it keeps its thread and its place in ``limit`` until it ends.
        The next message of its key waits as long. At most two copies of a message run at once.

        After ``tries`` failed deliveries, a message becomes a dead letter in ``dead_letter_topic``, by
        default ``TOPIC.dead``. Without ``tries``, it comes again without end. ``pause`` and
        ``pause_max`` are those of `Client.declare_group`.
        """
        checked_name(topic, "topic")
        checked_count(threads, "threads", THREADS_MAX)
        if timeout is not None:
            checked_seconds(timeout, "timeout", *JOB_TIMEOUT_BOUNDS_S)
        if tries is not None:
            checked_count(tries, "tries", (1 << 32) - 1)
            dead_letter_topic = f"{topic}.dead" if dead_letter_topic is None else dead_letter_topic
        elif dead_letter_topic is not None:
            raise InvalidRequest("dead_letter_topic needs tries")
        group = declaration(topic, self._group, tries, dead_letter_topic, True, pause, pause_max, limit)

        def add(handler: H) -> H:
            _check_handler(handler)
            if topic in self._routes:
                raise InvalidRequest(f"the worker has a handler of {quoted(topic)} already")
            if self._crew is not None:
                raise InvalidRequest("the worker runs already: add all handlers before that")
            self._routes[topic] = Route(group, handler, threads, timeout)
            return handler

        return add

    def cron(
        self, expression: str, *, zone: str = "UTC", name: str | None = None, **options: Any
    ) -> Callable[[H], H]:
        """Decorate a handler that gets one message for each time of a schedule, among all workers.

        ``expression`` has the five fields of a crontab, or six with the seconds first, or is a name
        such as ``@daily``. ``zone`` is a name such as ``"Europe/Berlin"``. The payload is the time in
        ISO 8601. The times that have passed while no worker ran give one message, for the last of them.

        ``name`` tells the schedules of a group apart; the default is the handler's name. The topic is
        ``cron.GROUP.NAME``. The further options are those of `on`.
        """

        def add(handler: H) -> H:
            chosen = getattr(handler, "__name__", "<unnamed>") if name is None else name
            if name is None and chosen.startswith("<"):
                raise InvalidRequest("this handler has no name: give the schedule one with name=")
            schedule = Schedule(self._group, checked_name(chosen, "name"), expression, zone)
            schedule.added_s = self._client._settings.wall_clock()
            self.on(schedule.topic, **options)(handler)
            self._routes[schedule.topic].schedule = schedule
            return handler

        return add

    def run(self) -> None:
        """Declare the shared groups, and handle messages until `stop` or the client's ``close``.

        In the main thread, SIGTERM and Ctrl-C call `stop`. A second Ctrl-C raises at once. The call
        returns when each job that has begun has ended or timed out.

        The worker outlasts outages of the sidecar and the store. It raises other errors of the queue,
        such as a missing right.
        """
        with self._new_crew(None) as crew, signals.calling(self.stop):
            self._run(crew)

    async def run_async(self) -> None:
        """Do what `run` does, with the coroutines on the caller's event loop and without signals.

        Cancelling the call is a `stop`: it waits for the jobs that have begun.
        """
        with self._new_crew(asyncio.get_running_loop()) as crew:
            await _in_thread(crew, lambda: self._run(crew))

    def drain(self) -> None:
        """Handle the messages and the times that are due, and those that their jobs add. For tests.

        A failed job runs again at once, up to its ``tries``. Without ``tries``, it runs ten times, and
        then stays in the queue. The call raises no exception of a handler.
        """
        with self._new_crew(None) as crew:
            crew.drain()

    async def drain_async(self) -> None:
        """Do what `drain` does, with the coroutines on the caller's event loop."""
        with self._new_crew(asyncio.get_running_loop()) as crew:
            await _in_thread(crew, crew.drain)

    def stop(self) -> None:
        """Let `run` take no further message, and return after its jobs. The call does not wait.

        Any thread, handler or signal handler may call it. If the worker does not run, its next `run`
        returns at once.
        """
        self._stops_next_run = True
        if (crew := self._crew) is not None:
            crew.stop()

    def _run(self, crew: Crew) -> None:
        if not self._stops_next_run:
            crew.run()

    @contextlib.contextmanager
    def _new_crew(self, loop: asyncio.AbstractEventLoop | None) -> Iterator[Crew]:
        if not self._routes:
            raise InvalidRequest("the worker has no handler: add one with on or cron")
        if not self._is_busy.acquire(blocking=False):
            raise InvalidRequest("the worker runs already")
        try:
            jobs_max = sum(route.threads for route in self._routes.values())
            event_loop = (lambda: self._own_loop.get(jobs_max)) if loop is None else lambda: loop
            self._crew = Crew(self._client, list(self._routes.values()), self._lease_s, event_loop, loop)
            yield self._crew
        finally:
            self._crew, self._stops_next_run = None, False
            self._own_loop.pause()
            self._is_busy.release()


def _check_handler(handler: object) -> None:
    if not callable(handler):
        raise WrongType(f"a handler must be a function, not {quoted(handler)}")
    if inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
        raise WrongType("a handler must not be a generator function: its body would never run")


async def _in_thread(crew: Crew, work: Callable[[], None]) -> None:
    end: Future[None] = Future()
    end.set_running_or_notify_cancel()

    def run() -> None:
        try:
            work()
        except BaseException as error:
            end.set_exception(error)
        else:
            end.set_result(None)

    # Python waits for the thread of an executor before that thread can see the end of the program.
    # As a daemon, the thread would not keep the program until its jobs have ended.
    threading.Thread(target=run, name="aft-run", daemon=False).start()
    running = asyncio.wrap_future(end)
    try:
        await asyncio.shield(running)
    except asyncio.CancelledError:
        crew.stop()
        await running
        raise
