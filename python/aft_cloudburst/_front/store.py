"""The front's requests to its sidecar. Each one is repeated until the store answers."""

import asyncio
import logging
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Callable, Sequence, TypeVar

from .._protocol.backoff import pause_s
from .._protocol.errors import TemporaryError
from .._sidecar.repeatable_put import RepeatablePut
from .._sidecar.requests import Sidecar

T = TypeVar("T")

#: This many requests are at the sidecar at a time. It shares scans and commits among them.
_THREADS = 32
#: The pauses between two tries stop growing after this many failures, at about 0.3 s.
_FAILURES_MAX = 4
_log = logging.getLogger("aft_cloudburst")


class Store:
    """Only the event loop calls the methods. They raise ``Refused``, but no ``TemporaryError``."""

    def __init__(self, sidecar: Sidecar) -> None:
        self._sidecar = sidecar
        self._threads = ThreadPoolExecutor(_THREADS)
        self._own = threading.local()
        self._is_failing = False

    async def get(self, key: str, after: Sequence[str] = (), is_fresh: bool = False) -> Any:
        """Give the ``Entry`` of a key."""
        return await self._insist(lambda sidecar: sidecar.get([key], after, is_fresh=is_fresh)[0])

    async def put(self, key: str, value: bytes) -> bytes:
        """Replace all earlier writes of a key, and give the session token."""
        return await self._insist(RepeatablePut(key, value).send)

    async def put_if_missing(self, key: str, value: bytes) -> bytes:
        """Write a key unless it has a value, and give the session token."""
        response = await self._insist(lambda sidecar: sidecar.put(key, value, (), replaces=False))
        return bytes(response.token)

    async def merge(self, key: str, lattice_type: int, payload: bytes) -> bytes:
        """Add members to a set, and give the session token."""
        return await self._insist(lambda sidecar: sidecar.merge(key, lattice_type, payload))

    async def _insist(self, request: Callable[[Sidecar], T]) -> T:
        """Anna's client takes any error for a missing key, and a scheduler ignores that of a put."""
        failures = 0
        while True:
            try:
                result = await asyncio.get_event_loop().run_in_executor(
                    self._threads, self._ask, request
                )
            except TemporaryError as error:
                self._note_failure(error)
                failures = min(failures + 1, _FAILURES_MAX)
                await asyncio.sleep(pause_s(failures))
            else:
                self._is_failing = False
                return result

    def _ask(self, request: Callable[[Sidecar], T]) -> T:
        if not hasattr(self._own, "sidecar"):
            self._own.sidecar = self._sidecar.another()
        return request(self._own.sidecar)

    def _note_failure(self, error: TemporaryError) -> None:
        # Two clients that write one key at the same moment are no outage.
        if not (self._is_failing or error.is_conflict):
            self._is_failing = True
            _log.warning("the gets and puts of clients wait for the store: %s", error)
