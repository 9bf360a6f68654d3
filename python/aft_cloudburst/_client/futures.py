"""Lets ``get`` of a future take a time-out."""

import functools
import time
from typing import Any, Callable, Optional

from .replicas import Replicas


def with_timeout(original: Callable[[Any], Any]) -> Callable[..., Any]:
    """Wrap ``CloudburstFuture.get``."""

    @functools.wraps(original)
    def get(future: Any, timeout: Optional[float] = None) -> Any:
        if timeout is None:
            return original(future)
        if not timeout >= 0:
            raise ValueError("the timeout must be a number of seconds, and not negative")
        until = time.monotonic() + timeout
        while True:
            found = _read(future.kvs_client, future.obj_id, until)
            if found is not None:
                return future.serializer.load_lattice(found)
            if time.monotonic() >= until:
                raise TimeoutError(
                    f"the future {future.obj_id!r} has no value after {timeout:g} s; its call goes on"
                )

    return get


def _read(anna: Any, key: str, until: float) -> Any:
    # A connection from before the import of this package has Anna's own client, which cannot give up.
    return anna.get_before(key, until) if isinstance(anna, Replicas) else anna.get(key)[key]
