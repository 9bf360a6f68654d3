"""Chooses the thread for the queries of a coroutine's job.

Django runs the queries of all coroutines in one thread, where one that waits would hold up all jobs.
A thread for each job would use up the database's connections. So only a stall leads to further threads.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Awaitable, Callable

from aft import _django

STALL_S = 0.1
"""A job that has waited for Django's thread for this long takes a spare one."""

_spare_threads = threading.Semaphore(8)


async def run(job: Callable[[], Awaitable[object]], left_s: float | None) -> None:
    """Run a job after a check of its connections. ``left_s`` is the time until its time-out."""
    check = asyncio.ensure_future(_in_query_thread(_django.close_dead_connections))
    try:
        wait_max_s = _wait_max_s(left_s)
        await asyncio.wait([check], timeout=wait_max_s)
        if wait_max_s and not check.done() and _spare_threads.acquire(blocking=False):
            await _run_with_spare_thread(job)
        else:
            # The job's queries line up behind the check.
            await job()
    finally:
        check.cancel()


def _wait_max_s(left_s: float | None) -> float:
    # SQLite would fail a second writer.
    if _django.uses_sqlite():
        return 0
    return STALL_S if left_s is None else min(STALL_S, left_s / 4)


async def _run_with_spare_thread(job: Callable[[], Awaitable[object]]) -> None:
    try:
        async with sys.modules["asgiref.sync"].ThreadSensitiveContext():
            try:
                await job()
            finally:
                await _outlast_queries()
    finally:
        _spare_threads.release()


async def _outlast_queries() -> None:
    """Close the connections, also after a time-out. The end of a busy thread would block the loop."""
    closed = asyncio.ensure_future(_in_query_thread(_django.close_connections))
    try:
        await asyncio.shield(closed)
    finally:
        await closed


async def _in_query_thread(function: Callable[[], None]) -> None:
    await sys.modules["asgiref.sync"].sync_to_async(function)()
