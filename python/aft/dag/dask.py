"""Runs the functions of DAGs on a cluster of Dask. Needs ``pip install 'aft-sidecar[dask]'``."""

from __future__ import annotations

import functools
import os
from concurrent.futures import CancelledError, Future
from typing import Any

import distributed

from aft._process import PerProcess
from aft.dag._platforms import watched
from aft.dag._tasks import Reply, Task
from aft.ids import new_id

__all__ = ["Dask"]

_LOST = (distributed.KilledWorker, CancelledError, OSError)


class Dask:
    """The platform for a ``distributed.Client``. Each worker needs a client of the same store.

    ``options`` are those of Dask's ``submit``, such as ``resources``. If a worker dies, Dask delivers
    its tasks again. Only the run whose reply arrives has an effect.
    """

    def __init__(self, client: distributed.Client, **options: Any) -> None:
        pid = os.getpid()
        self._client = PerProcess(lambda: client if os.getpid() == pid else _connected_again(client))
        self._options = options

    def start(self, task: Task) -> Future[Reply]:
        # Dask would take apart an argument that is a dataclass, and evaluate tuples inside it.
        opaque = functools.partial(Task.run, task)
        future = self._client.get().submit(opaque, key=f"{task.name}-{new_id()}", **self._options)
        return watched(future, task, _LOST)


def _connected_again(inherited: distributed.Client) -> distributed.Client:
    """Connect a forked process, which has neither the thread nor a connection of the parent's client."""
    address = inherited.scheduler.address
    return distributed.Client(address, security=inherited.security, set_as_default=False)
