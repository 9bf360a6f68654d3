"""Writes the answers of futures that no executor writes. None is dropped while the scheduler lives."""

import logging
import time
from importlib import import_module

from .._upstream.anna_failover import SchedulersAnna, Unanswered
from .dispatcher import Dispatcher

#: Each write to a silent Anna stops the main loop. So after one, the executors write for this long.
_AVOIDED_S = 10.0
_log = logging.getLogger("aft_cloudburst")


class FutureWriter:
    """Only Cloudburst's main loop uses this object."""

    def __init__(self, anna: SchedulersAnna, dispatcher: Dispatcher) -> None:
        self._anna = anna
        self._dispatcher = dispatcher
        self._avoided_until = 0.0

    def write(self, key: str, value: bytes) -> None:
        """Give a future its value, unless it has one."""
        if time.monotonic() < self._avoided_until or not self._write_directly(key, value):
            self._dispatcher.put_eventually(key, value)

    def _write_directly(self, key: str, value: bytes) -> bool:
        try:
            # No executor may be left. And with the lowest timestamp, an error replaces no result.
            self._anna.put(key, import_module("anna.lattices").LWWPairLattice(0, value))
        except Unanswered as silence:
            _log.warning("the future %r waits for an executor that can write it: %s", key, silence)
            self._avoided_until = time.monotonic() + _AVOIDED_S
            return False
        return True
