"""Runs the functions of DAGs as tasks of Celery. Needs ``pip install 'aft-sidecar[celery]'``."""

from __future__ import annotations

import os
from typing import Any

import celery
import celery.backends.base
import celery.exceptions

from aft.client import Client
from aft.dag._platforms import CONCURRENCY, Handler, Json, ThreadedPlatform, reply_in
from aft.dag._tasks import Reply, Source, Task
from aft.errors import InvalidRequest

__all__ = ["Celery", "serve"]

TASK = "aft.dag.run"
"""The name of the one task of Celery that runs all functions."""

_LOST = (
    celery.exceptions.WorkerLostError,
    celery.exceptions.TimeoutError,
    celery.exceptions.TimeLimitExceeded,
    celery.exceptions.TaskRevokedError,
    celery.exceptions.OperationalError,
    OSError,
)


def serve(app: celery.Celery, *functions: Source, client: Client[Any] | None = None) -> None:
    """Let the workers of an application run functions. The arguments are those of `aft.dag.Handler`."""
    handler = Handler(*functions, client=client)

    def run(event: object) -> Json:
        return handler(event)

    app.task(run, name=TASK, ignore_result=False, shared=False)


class Celery(ThreadedPlatform):
    """The platform for an application of Celery. Each worker needs a client of the same store.

    ``options`` are those of Celery's ``send_task``, such as ``queue``. At most ``concurrency`` calls are
    in progress at once. With ``task_always_eager``, the functions run in this process.
    """

    def __init__(self, app: celery.Celery, *, concurrency: int = CONCURRENCY, **options: Any) -> None:
        if not app.conf.task_always_eager and isinstance(
            app.backend, celery.backends.base.DisabledBackend
        ):
            raise InvalidRequest("the plan needs the replies of functions: set Celery's result_backend")
        super().__init__(concurrency, _LOST)
        self._app = app
        self._options = options
        self._pid = os.getpid()

    def _deliver(self, task: Task, event: Json) -> Reply:
        if self._app.conf.task_always_eager:
            return self._run_here(task, event)
        if self._pid == os.getpid():
            return self._send(task, event, self._options)
        # Celery notices only some forks, so its pool may hold connections of the parent process.
        with self._app.connection_for_write() as connection:
            return self._send(task, event, {"connection": connection, **self._options})

    def _run_here(self, task: Task, event: Json) -> Reply:
        """Call the task of an eager application. ``send_task`` would wait for a worker."""
        if TASK not in self._app.tasks:
            raise InvalidRequest("task_always_eager is set: call aft.dag.celery.serve in this process")
        return reply_in(self._app.tasks[TASK](event), task)

    def _send(self, task: Task, event: Json, options: dict[str, Any]) -> Reply:
        result = self._app.send_task(TASK, (event,), shadow=task.name, **options)
        # Celery forbids a task to wait for another one. The plan's own time-out ends this wait.
        return reply_in(result.get(task.timeout_s, interval=0.02, disable_sync_subtasks=False), task)
