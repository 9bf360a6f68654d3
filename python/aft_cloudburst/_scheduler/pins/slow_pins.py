"""The pins that an executor does not answer within Cloudburst's ten seconds.

Cloudburst sends such a pin to the next executor, and forgets the first one. That one would miss the
deletion of its DAG, and serve the old code beside the new one. So the pin is withdrawn, which helps if
the executor was busy with a call. If it was loading, it gets the deletion.
"""

import contextlib
import logging
import time
from typing import Any, Callable, Dict, Iterator, Set, Tuple

import zmq

from ..._protocol.pin_labels import PIN, WITHDRAWN, Label, label_of, new_pin_id
from ..membership import Membership

#: A pin fails after this number of dead executors, since its function may be the cause.
_DEATHS_MAX = 3
#: For this long, only a registration pins such a function again. Each try blocks the scheduler.
_BARRED_S = 300.0
_log = logging.getLogger("aft_cloudburst")

#: An executor's address and thread number, as Cloudburst's policy names it.
Executor = Tuple[str, int]


def location_of(executor: Executor) -> str:
    """Name an executor as schedules and reports do."""
    return f"{executor[0]}:{executor[1]}"


class NoExecutor(Exception):
    """No executor is going to answer a pin."""


class _Exchange:
    """Stands for the policy's sockets during one pin, and labels its messages."""

    def __init__(self, answers: Any, pushers: Any, on_time_out: Callable[[str], None]) -> None:
        self._answers = answers
        self._pushers = pushers
        self._on_time_out = on_time_out
        self._label = Label(PIN, new_pin_id())
        self._address = ""
        self._message = b""

    def get(self, address: str) -> "_Exchange":
        self._address = address
        return self

    def send(self, message: bytes) -> None:
        self._message = message
        self._pushers.get(self._address).send(self._label.on(message))

    def recv(self) -> bytes:
        try:
            while True:
                answer: bytes = self._answers.recv()
                # Reports only renew the wait. An executor of an earlier release sends no label.
                if label_of(answer).kind == b"" or label_of(answer) == self._label:
                    return answer
        except zmq.Again:
            withdrawn = self._label._replace(kind=WITHDRAWN)
            self._pushers.get(self._address).send(withdrawn.on(self._message))
            self._on_time_out(self._address)
            raise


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
    def watching(self, policy: Any, membership: Membership, name: str, free: Any) -> Iterator[None]:
        """Follow the time-outs of a pin on the executors ``free``. May raise `NoExecutor`."""
        # Cloudburst calls itself if it cannot place functions together. A pin must have only one label.
        if isinstance(policy.pusher_cache, _Exchange):
            yield
            return
        executors, deaths_before = set(free), membership.count_deaths()
        self._fatal_at.pop(name, None)
        silent: Set[Executor] = set()

        def note_time_out(address: str) -> None:
            address_of = self._server.sched_utils.get_pin_address
            silent.update(executor for executor in executors if address_of(*executor) == address)
            self._silent.setdefault(name, set()).update(silent)
            deaths = membership.count_deaths() - deaths_before
            if sum(deaths[location_of(executor)] for executor in silent) >= _DEATHS_MAX:
                _log.error("%s is not pinned: %d executors died of its pin", name, _DEATHS_MAX)
                self._fatal_at[name] = time.monotonic()
                raise NoExecutor from None
            if membership.dead.issuperset(map(location_of, free)):
                raise NoExecutor from None

        socket, pushers = policy.pin_accept_socket, policy.pusher_cache
        policy.pin_accept_socket = policy.pusher_cache = _Exchange(socket, pushers, note_time_out)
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
