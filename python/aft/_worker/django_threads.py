"""Gives the coroutines of each of a worker's threads a thread of their own for Django's queries.

Django would run the queries of all coroutines in one thread, where one that waits holds up all jobs.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Awaitable, Callable

from aft import _django

_of_thread = threading.local()


class QueryThread:
    """It lasts from job to job, and so do its connections."""

    def __init__(self) -> None:
        self._asgiref = sys.modules["asgiref.sync"]
        self._context = self._asgiref.ThreadSensitiveContext()

    async def run(self, job: Callable[[], Awaitable[object]]) -> None:
        """Run a job in a task of its own, after a check of the connections."""
        # To leave the context would end the thread. The entry concerns only this task and its children.
        await self._context.__aenter__()
        check = asyncio.ensure_future(self._asgiref.sync_to_async(_django.close_dead_connections)())
        try:
            # The job's queries line up behind the check. A job without queries need not wait for it.
            await asyncio.sleep(0)
            await job()
        finally:
            check.cancel()

    async def end(self) -> None:
        """Close the connections, and end the thread."""
        async with self._context:
            await self._asgiref.sync_to_async(_django.close_connections)()


def of_this_thread() -> QueryThread | None:
    """Give the thread for this thread's jobs. ``None`` in a program without Django."""
    if not hasattr(_of_thread, "queries") and _django.is_used():
        _of_thread.queries = QueryThread()
    return getattr(_of_thread, "queries", None)


def close_connections() -> None:
    """Close all connections that this thread's jobs have opened."""
    _django.close_connections()
    if hasattr(_of_thread, "queries"):
        asyncio.run(_of_thread.queries.end())
