"""Follows the calls that a coroutine gives to executors. Its cancellation does not stop them.

asyncio has no hook for these calls, and does not show a loop's default executor. So the loop's
``run_in_executor`` gets a wrapper, which leaves each call in the executor that it was meant for.
A wrapper of ``create_task`` finds the tasks that still clean up after the cancellation.
Further wrappers find the subprocesses that a job leaves behind.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import sys
import weakref
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import CancelledError, Executor, Future
from contextvars import ContextVar
from typing import Any

from aft import _telemetry

SUBPROCESS_END_S = 0.5
"""How long a subprocess that a cancelled job has killed may take to end, in seconds."""

_of_job: ContextVar[ExecutorCalls | None] = ContextVar("aft_executor_calls", default=None)
_wrapped_loops: weakref.WeakSet[asyncio.AbstractEventLoop] = weakref.WeakSet()


class ExecutorCalls:
    """The unfinished calls of one job."""

    def __init__(self) -> None:
        self._unfinished: set[Future[Any]] = set()
        self._tasks: weakref.WeakSet[asyncio.Task[Any]] = weakref.WeakSet()
        self._subprocesses: weakref.WeakSet[asyncio.SubprocessTransport] = weakref.WeakSet()

    def follow_this_task(self) -> None:
        """Note the calls of the running task, and of the tasks that it creates."""
        _wrap(asyncio.get_running_loop())
        _of_job.set(self)

    def add(self, call: Future[Any]) -> None:
        """Note a call until it ends."""
        self._unfinished.add(call)
        call.add_done_callback(self._unfinished.discard)

    def add_task(self, task: asyncio.Task[Any]) -> None:
        """Note a task of the job."""
        self._tasks.add(task)

    def add_subprocess(self, subprocess: asyncio.SubprocessTransport) -> None:
        """Note a subprocess of the job."""
        self._subprocesses.add(subprocess)

    async def cancel(self, task: asyncio.Task[Any]) -> None:
        """Cancel the job's task, and wait for each clean-up: ``gather`` ends with its first one."""
        of_others = _being_cancelled(asyncio.all_tasks())
        task.cancel()
        # A task need not come from `create_task`, and may call `uncancel` for its clean-up.
        await asyncio.wait({task} | (_being_cancelled(asyncio.all_tasks()) - of_others))
        while ending := _being_cancelled(self._tasks):
            await asyncio.wait(ending)
        if self._running_subprocesses():
            await asyncio.sleep(SUBPROCESS_END_S)
        # The job does not stay overdue for these: one may be a server that later jobs share.
        for pid in self._running_subprocesses():
            _telemetry.logger().warning(
                "a job has timed out, and its subprocess %d still runs beside the retry and the next "
                "jobs: kill the subprocess in a `finally` block",
                pid,
            )

    def _running_subprocesses(self) -> list[int]:
        return [child.get_pid() for child in self._subprocesses if child.get_returncode() is None]

    def wait(self) -> None:
        """Block until the calls of the cancelled job have ended. The loop need not run meanwhile."""
        # `asyncio.wait` cancels nothing that it awaits, so calls count whose tasks go on. Only their
        # present calls do: a task in the background may make further ones for ever.
        for call in self._unfinished.copy():
            with contextlib.suppress(CancelledError):
                call.exception()


class _FollowedExecutor(Executor):
    """Passes functions on unchanged, because a process pool must pickle them."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self.calls: list[Future[Any]] = []

    def submit(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        call = self._executor.submit(function, *args, **kwargs)
        self.calls.append(call)
        return call


def _being_cancelled(tasks: Iterable[asyncio.Task[Any]]) -> set[asyncio.Task[Any]]:
    if sys.version_info >= (3, 11):
        return {task for task in tasks if task.cancelling() and not task.done()}
    return {task for task in tasks if _has_pending_cancellation(task) and not task.done()}


def _has_pending_cancellation(future: asyncio.Future[Any] | None) -> bool:
    """Python 3.10 shows a cancellation only in private fields, and only until the task runs again."""
    if future is None:
        return False
    is_marked = getattr(future, "_must_cancel", False) or getattr(future, "_cancel_requested", False)
    awaited = getattr(future, "_fut_waiter", None)
    return is_marked or future.cancelled() or _has_pending_cancellation(awaited)


def _wrap(loop: asyncio.AbstractEventLoop) -> None:
    if loop in _wrapped_loops:
        return
    _wrapped_loops.add(loop)
    if hasattr(loop, "__dict__"):
        vars(loop)["run_in_executor"] = functools.partial(_run_in_executor, loop.run_in_executor)
        vars(loop)["create_task"] = functools.partial(_create_task, loop.create_task)
        for name in "subprocess_exec", "subprocess_shell":
            vars(loop)[name] = functools.partial(_start_subprocess, getattr(loop, name))
    else:
        _telemetry.logger().warning("on this event loop, a job's executor calls cannot keep it overdue")


def _create_task(
    original: Callable[..., asyncio.Task[Any]], *args: Any, **kwargs: Any
) -> asyncio.Task[Any]:
    task = original(*args, **kwargs)
    if (calls := _of_job.get()) is not None:
        calls.add_task(task)
    return task


async def _start_subprocess(original: Callable[..., Awaitable[Any]], *args: Any, **kwargs: Any) -> Any:
    transport, protocol = await original(*args, **kwargs)
    if (calls := _of_job.get()) is not None:
        calls.add_subprocess(transport)
    return transport, protocol


def _run_in_executor(
    original: Callable[..., asyncio.Future[Any]],
    executor: Executor | None,
    func: Callable[..., Any],
    *args: Any,
) -> asyncio.Future[Any]:
    if (calls := _of_job.get()) is None:
        return original(executor, func, *args)
    if executor is not None:
        followed = _FollowedExecutor(executor)
        awaited = original(followed, func, *args)
        calls.add(followed.calls[0])
        return awaited
    call: Future[None] = Future()
    awaited = original(None, _run_as, call, func, *args)
    calls.add(call)
    # This cancels only a call that has not begun.
    awaited.add_done_callback(lambda _: call.cancel())
    return awaited


def _run_as(call: Future[None], function: Callable[..., object], *args: object) -> object:
    if not call.set_running_or_notify_cancel():
        return None
    try:
        return function(*args)
    finally:
        call.set_result(None)
