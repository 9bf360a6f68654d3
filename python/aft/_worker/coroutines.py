"""Runs the jobs of coroutine functions on one event loop, so that they can share connections."""

from __future__ import annotations

import asyncio
import contextlib
import os
import threading
import time
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait

from aft import _django
from aft._functions.calls import check_job_is_done
from aft._worker import django_threads
from aft._worker.executor_calls import ExecutorCalls

PAUSE_WAIT_S = 1.0
"""The longest wait for an event loop to stop, in seconds. A job that has timed out may hold it up."""

LOOP_LOOK_S = 1.0
"""How often a job's thread looks whether the event loop has ended, in seconds."""

SPARE_THREADS = min(32, (os.cpu_count() or 1) + 4)
"""The size of asyncio's default executor. A worker's loop has one more thread for each job."""

TASK_NAME = "aft-job"


class OwnLoop:
    """A worker's event loop. Its thread lives only during a run, and the next run has the same loop."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._paused = threading.Event()

    def get(self, jobs_max: int) -> asyncio.AbstractEventLoop:
        """Give the loop, which runs from now on."""
        with self._lock:
            if self._loop is None:
                self._loop = asyncio.new_event_loop()
                # The calls of overdue jobs must leave threads for the other jobs.
                executor = ThreadPoolExecutor(jobs_max + SPARE_THREADS, "aft-executor")
                self._loop.set_default_executor(executor)
                weakref.finalize(self, _close, self._loop)
            if self._thread is None:
                self._paused = threading.Event()
                self._thread = threading.Thread(
                    target=self._run, args=(self._loop, self._paused), name="aft-loop", daemon=True
                )
                self._thread.start()
            return self._loop

    def _run(self, loop: asyncio.AbstractEventLoop, paused: threading.Event) -> None:
        _run_until(loop, paused.is_set)
        # Jobs that have timed out may still clean up, and would otherwise stay overdue for ever.
        end = loop.create_task(_end_of_jobs())
        end.add_done_callback(lambda _: loop.stop())
        _run_until(loop, end.done)

    def pause(self) -> None:
        """End the loop's thread."""
        with self._lock:
            if self._loop is not None and self._thread is not None:
                self._paused.set()
                self._loop.call_soon_threadsafe(self._loop.stop)
                self._thread.join(PAUSE_WAIT_S)
                if self._thread.is_alive():
                    self._loop = None
                self._thread = None


def has_ended(loop: asyncio.AbstractEventLoop, thread: threading.Thread) -> bool:
    """Whether a user's loop will run nothing more: it is closed, or its thread has left it for good."""
    return loop.is_closed() or not (loop.is_running() or thread.is_alive())


def _run_until(loop: asyncio.AbstractEventLoop, is_over: Callable[[], bool]) -> None:
    while not is_over():
        # These leave the loop from any task. The job that awaits that task gets them, too.
        with contextlib.suppress(SystemExit, KeyboardInterrupt):
            loop.run_forever()


def _close(loop: asyncio.AbstractEventLoop) -> None:
    if not loop.is_running():
        loop.close()


async def _end_of_jobs() -> None:
    await asyncio.gather(*(task for task in asyncio.all_tasks() if task.get_name() == TASK_NAME))


class Job:
    """The awaitable of a handler. Its time-out counts from ``began_s``, by ``time.monotonic``."""

    def __init__(self, work: Awaitable[object], began_s: float, timeout_s: float | None) -> None:
        self._work = work
        self._began_s = began_s
        self._timeout_s = timeout_s
        self._calls = ExecutorCalls()
        self._has_begun = False
        #: Tells of a return in time at once. Another job may block the loop before the task has ended.
        self._success: Future[BaseException | None] = Future()

    def failure_on(
        self, loop: asyncio.AbstractEventLoop, has_loop_ended: Callable[[], bool]
    ) -> BaseException | None:
        """Wait in this thread until the job has ended. Gives its exception."""
        ended = asyncio.run_coroutine_threadsafe(self._within_timeout(), loop)
        while not wait([ended, self._success], LOOP_LOOK_S, FIRST_COMPLETED).done:
            if has_loop_ended():
                return RuntimeError("the event loop has ended before the job")
        failure = None if self._success.done() else ended.result()
        # A job that ends in time may leave work in the background on purpose.
        if failure is not None and self._left_s() == 0:
            self._calls.wait()
        return failure

    def _left_s(self) -> float | None:
        if self._timeout_s is None:
            return None
        return max(self._began_s + self._timeout_s - time.monotonic(), 0)

    async def _within_timeout(self) -> BaseException | None:
        if (own_task := asyncio.current_task()) is not None:
            own_task.set_name(TASK_NAME)
        task = asyncio.ensure_future(self._caught())
        # A loop's timer may fire a little early.
        while not task.done() and self._left_s() != 0:
            await asyncio.wait([task], timeout=self._left_s())
        if task.done() and (self._has_begun or self._left_s() != 0):
            return task.result()
        await self._calls.cancel(task)
        if not self._has_begun:
            self._discard()
            return TimeoutError("the job has timed out before it began: its event loop was blocked")
        late = TimeoutError(f"the job has timed out after {self._timeout_s:g} s")
        # The traceback of the cancellation shows where the job has hung.
        late.__cause__ = None if task.cancelled() else task.result()
        return late

    async def _caught(self) -> BaseException | None:
        try:
            await (django_threads.run(self._run, self._left_s()) if _django.is_used() else self._run())
        except BaseException as error:
            # A `SystemExit` that left its task would end the loop, and with it all other jobs.
            return error
        return None

    async def _run(self) -> None:
        # The message of an expired job may run elsewhere by now, or be a dead letter.
        if self._left_s() == 0:
            return
        self._has_begun = True
        if self._timeout_s is not None:
            self._calls.follow_this_task()
        result = await self._work
        # `return work()` lacks an `await`, and nothing else would ever run that work.
        while isinstance(result, Coroutine):
            result = await result
        check_job_is_done(result)
        if self._left_s() != 0:
            self._success.set_result(None)

    def _discard(self) -> None:
        if isinstance(self._work, Coroutine):
            self._work.close()
        elif asyncio.isfuture(self._work):
            self._work.cancel()
