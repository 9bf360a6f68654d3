"""The interface of platforms, and the platforms of Python's own library."""

from __future__ import annotations

import contextlib
import functools
import itertools
import multiprocessing
import threading
from collections.abc import Callable
from concurrent.futures import (
    BrokenExecutor,
    Executor,
    Future,
    InvalidStateError,
    ProcessPoolExecutor,
    ThreadPoolExecutor,
)
from typing import Any, Protocol

from aft._per_process import PerProcess
from aft.client import Client
from aft.dag._errors import FunctionLost
from aft.dag._tasks import Reply, Task


class Platform(Protocol):
    """Runs the functions of DAGs."""

    def start(self, task: Task) -> Future[Reply]:
        """Let a worker call ``task.run()``.

        If the worker is lost, the future raises `FunctionLost`, and the whole DAG is retried. Any other
        exception ends the DAG.
        """


class Local:
    """Runs each function at once, in the thread of the plan.

    The functions use the given clients in turn, so a test can spread a DAG over several nodes.
    """

    def __init__(self, client: Client[Any], *more: Client[Any]) -> None:
        self._clients = itertools.cycle((client, *more))

    def start(self, task: Task) -> Future[Reply]:
        future: Future[Reply] = Future()
        future.set_result(task.run(next(self._clients), may_repeat=False))
        return future


class OnExecutor:
    """Runs functions on an executor of `concurrent.futures`. Threads use the client of the plan."""

    def __init__(self, executor: Executor, client: Client[Any]) -> None:
        self._executor = executor
        self._client = client if isinstance(executor, ThreadPoolExecutor) else None
        self._may_repeat = not isinstance(executor, (ThreadPoolExecutor, ProcessPoolExecutor))

    def start(self, task: Task) -> Future[Reply]:
        return self._executor.submit(task.run, self._client, may_repeat=self._may_repeat)


class _RenewedPool:
    """A pool of processes that is replaced when it breaks."""

    def __init__(self, new_pool: Callable[[], ProcessPoolExecutor]) -> None:
        self._new_pool = new_pool
        self._pool = new_pool()
        self._lock = threading.Lock()

    def submit(self, task: Task) -> Future[Reply]:
        with self._lock:
            try:
                return self._pool.submit(task.run, may_repeat=False)
            except BrokenExecutor:
                self._pool.shutdown(wait=False)
                self._pool = self._new_pool()
                return self._pool.submit(task.run, may_repeat=False)

    def close(self) -> None:
        self._pool.shutdown(cancel_futures=True)


class Processes:
    """A pool of processes that survives the death of a process, unlike a ``ProcessPoolExecutor``.

    The arguments are those of ``ProcessPoolExecutor``. By default, processes are spawned and not forked.
    """

    def __init__(self, max_workers: int | None = None, **options: Any) -> None:
        options.setdefault("mp_context", multiprocessing.get_context("spawn"))
        new_pool = functools.partial(ProcessPoolExecutor, max_workers, **options)
        self._pool = PerProcess(lambda: _RenewedPool(new_pool))
        # Refuses wrong options now.
        self._pool.get()

    def start(self, task: Task) -> Future[Reply]:
        return watched(self._pool.get().submit(task), task, (BrokenExecutor,))

    def close(self) -> None:
        """Wait for the running functions, and end the processes."""
        if (pool := self._pool.existing()) is not None:
            pool.close()

    def __enter__(self) -> Processes:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def watched(
    future: Future[Reply],
    task: Task,
    lost: tuple[type[BaseException], ...],
    cancel: Callable[[], object] | None = None,
) -> Future[Reply]:
    """Wrap the future of a platform, so that it raises `FunctionLost` for the exceptions ``lost``.

    If the plan cancels the new future, ``cancel`` is called. The default cancels the platform's future.
    """
    outer: Future[Reply] = Future()

    def settle(_: object) -> None:
        # The plan may have cancelled the outer future.
        with contextlib.suppress(InvalidStateError):
            try:
                reply = future.result()
            except lost as error:
                outer.set_exception(lost_because(task, error))
            except BaseException as error:
                outer.set_exception(error)
            else:
                outer.set_result(reply)

    outer.add_done_callback(lambda _: outer.cancelled() and (cancel or future.cancel)())
    future.add_done_callback(settle)
    return outer


def lost_because(task: Task, cause: BaseException) -> FunctionLost:
    """Make the error for a task whose worker is lost."""
    lost = FunctionLost(f"{task.name} gave no reply: {type(cause).__name__}: {cause}", task.id)
    lost.__cause__ = cause
    return lost
