"""Runs the jobs of coroutine functions on one event loop, so that they can share connections."""

from __future__ import annotations

import asyncio
import sys
import threading
import weakref
from collections.abc import Awaitable

from aft import _django

PAUSE_WAIT_S = 1.0
"""The longest wait for an event loop to stop, in seconds. A job that has timed out may block it."""


class OwnLoop:
    """A worker's event loop. Its thread lives only during a run, and the next run has the same loop."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None

    def get(self) -> asyncio.AbstractEventLoop:
        """Give the loop, which runs from now on."""
        with self._lock:
            if self._loop is None:
                self._loop = asyncio.new_event_loop()
                weakref.finalize(self, _close, self._loop)
            if self._thread is None:
                self._thread = threading.Thread(
                    target=self._loop.run_forever, name="aft-loop", daemon=True
                )
                self._thread.start()
            return self._loop

    def pause(self) -> None:
        """End the loop's thread."""
        with self._lock:
            if self._loop is not None and self._thread is not None:
                self._loop.call_soon_threadsafe(self._loop.stop)
                self._thread.join(PAUSE_WAIT_S)
                if self._thread.is_alive():
                    self._loop = None
                self._thread = None


def _close(loop: asyncio.AbstractEventLoop) -> None:
    if not loop.is_running():
        loop.close()


def failure_of(
    job: Awaitable[object], loop: asyncio.AbstractEventLoop, timeout_s: float | None
) -> BaseException | None:
    """Wait in this thread until a job on the loop has ended. Gives its exception."""
    return asyncio.run_coroutine_threadsafe(_within(job, timeout_s), loop).result()


async def _within(job: Awaitable[object], timeout_s: float | None) -> BaseException | None:
    task = asyncio.ensure_future(_caught(job))
    if (await asyncio.wait([task], timeout=timeout_s))[0]:
        return task.result()
    task.cancel()
    await asyncio.wait([task])
    late = TimeoutError(f"the job has timed out after {timeout_s:g} s")
    # The traceback of the cancellation shows where the job has hung.
    late.__cause__ = None if task.cancelled() else task.result()
    return late


async def _caught(job: Awaitable[object]) -> BaseException | None:
    try:
        await (_with_django(job) if _django.is_used() else job)
    except BaseException as error:
        # A `SystemExit` that left its task would end the loop, and with it all other jobs.
        return error
    return None


async def _with_django(job: Awaitable[object]) -> None:
    """Check the connections of the one thread in which Django runs the queries of all coroutines."""
    in_that_thread = sys.modules["asgiref.sync"].sync_to_async
    check = asyncio.ensure_future(in_that_thread(_django.close_dead_connections)())
    try:
        # The job's queries line up behind the check. A job without queries need not wait for it.
        await asyncio.sleep(0)
        await job
    finally:
        check.cancel()
