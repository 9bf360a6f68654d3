"""Runs the functions of DAGs as tasks of Ray. Needs ``pip install 'aft-sidecar[ray]'``."""

from __future__ import annotations

import os
from concurrent.futures import Future
from typing import Any

import ray

from aft.dag._platforms import watched
from aft.dag._tasks import Reply, Task
from aft.errors import InvalidRequest, WrongType

__all__ = ["Ray"]

_LOST = (
    ray.exceptions.WorkerCrashedError,
    ray.exceptions.NodeDiedError,
    ray.exceptions.LocalRayletDiedError,
    ray.exceptions.ObjectLostError,
    ray.exceptions.OutOfMemoryError,
)


def _run(task: Task) -> Reply:
    # Without retries, Ray runs a task at most once. The plan starts a lost task again.
    return task.run()


_remote_run = ray.remote(max_retries=0)(_run)


class Ray:
    """The platform for the cluster of ``ray.init``. Each worker needs a client of the same store.

    ``options`` are Ray's options for each task, such as ``num_cpus``.
    """

    def __init__(self, **options: Any) -> None:
        if "max_retries" in options:
            raise WrongType(
                "the plan retries lost functions, and not Ray: give `retries` to aft.dag.run"
            )
        self._options = options
        #: The process whose connection to Ray this platform uses.
        self._pid = os.getpid() if ray.is_initialized() else None

    def start(self, task: Task) -> Future[Reply]:
        self._pid = self._pid or os.getpid()
        if self._pid != os.getpid():
            raise InvalidRequest(
                "this process was forked after ray.init, and Ray's connection works only in the parent: "
                "call ray.init and make the platform after the fork",
                task.id,
            )
        reference = _remote_run.options(**{"name": task.name, **self._options}).remote(task)
        return watched(reference.future(), task, _LOST, lambda: ray.cancel(reference))
