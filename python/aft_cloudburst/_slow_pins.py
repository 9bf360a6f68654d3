"""The pins that an executor does not answer within Cloudburst's ten seconds.

An executor may be busy with a call, or its constructor may keep it from reporting. Cloudburst sends the
pin to the next executor, and forgets the first one. That one misses the deletion of its DAG, and serves
the old code beside the new one.
"""

import contextlib
import logging
import time
import types
from typing import Any, Dict, Iterator, List, Set

import zmq

from ._loading_reports import STILL_LOADING
from ._presence import Executor, Presence

#: A pin fails after this number of dead executors, since its function may be the cause.
_DEATHS_MAX = 3
#: For this long, only a registration pins such a function again. Each try blocks the scheduler.
_BARRED_S = 300.0
_log = logging.getLogger("aft_cloudburst")


class NoExecutor(Exception):
    """No executor is going to answer a pin."""


class SlowPins:
    """Only Cloudburst's main loop uses this object."""

    def __init__(self, server: Any) -> None:
        self._server = server
        #: For each function, the executors that have got its pin, and have not answered in time.
        self._silent: Dict[str, Set[Executor]] = {}
        #: When each function has last killed its executors.
        self._fatal_at: Dict[str, float] = {}

    def is_fatal(self, name: str) -> bool:
        """Whether the last pin of a function has killed its executors a short time ago."""
        return name in self._fatal_at and time.monotonic() < self._fatal_at[name] + _BARRED_S

    @contextlib.contextmanager
    def watching(self, policy: Any, presence: Presence, name: str, free: Any) -> Iterator[None]:
        """Follow the time-outs of a pin on the executors ``free``. May raise `NoExecutor`."""
        socket, pushers, executors = policy.pin_accept_socket, policy.pusher_cache, set(free)
        self._fatal_at.pop(name, None)
        deaths_before = presence.count_deaths()
        addresses: List[str] = []
        silent: Set[Executor] = set()

        def get_pusher(address: str) -> Any:
            addresses.append(address)
            return pushers.get(address)

        def receive() -> Any:
            try:
                return next(answer for answer in iter(socket.recv, None) if answer != STILL_LOADING)
            except zmq.Again:
                address_of = self._server.sched_utils.get_pin_address
                silent.update(one for one in executors if address_of(*one) == addresses[-1])
                self._silent.setdefault(name, set()).update(silent)
                deaths = presence.count_deaths() - deaths_before
                if sum(deaths[executor] for executor in silent) >= _DEATHS_MAX:
                    _log.error("%s is not pinned: %d executors died of its pin", name, _DEATHS_MAX)
                    self._fatal_at[name] = time.monotonic()
                    raise NoExecutor from None
                if free <= presence.dead():
                    raise NoExecutor from None
                raise

        policy.pin_accept_socket = types.SimpleNamespace(recv=receive)
        policy.pusher_cache = types.SimpleNamespace(get=get_pusher)
        try:
            yield
        finally:
            policy.pin_accept_socket, policy.pusher_cache = socket, pushers

    def unpin(self, policy: Any, name: str) -> None:
        """End the executors that may still be loading a function. Cloudburst ends the others."""
        for executor in sorted(self._silent.pop(name, ())):
            if executor not in policy.function_locations.get(name, ()):
                address = self._server.sched_utils.get_unpin_address(*executor)
                policy.pusher_cache.get(address).send_string(name)
