"""The pins that an executor does not answer within Cloudburst's ten seconds.

Cloudburst sends such a pin to the next executor, and forgets the first one. That one would miss the
deletion of its DAG, and serve the old code beside the new one. So the pin is withdrawn, which helps if
the executor was busy with a call. If it was loading, it gets the deletion.

A pin that waits behind slow work is withdrawn at once, if another executor can take it.
"""

import contextlib
import logging
import time
from typing import Any, Callable, Dict, Iterator, Set, Tuple

import zmq

from ..._protocol.pin_labels import PIN, WITHDRAWN, Label, label_of, new_pin_id
from ..membership import Membership

#: A pin fails when this many executors have died while they were loading its function.
_DEATHS_MAX = 3
#: For this long, only a registration pins such a function again. Each try blocks the scheduler.
_BARRED_S = 300.0
#: How long Cloudburst waits for a message about a pin, and how often the wait looks at the executor.
_ANSWER_MS, _LOOK_MS = 10_000, 50
_log = logging.getLogger("aft_cloudburst")

#: An executor's address and thread number, as Cloudburst's policy names it.
Executor = Tuple[str, int]


def location_of(executor: Executor) -> str:
    """Name an executor as schedules and reports do."""
    return f"{executor[0]}:{executor[1]}"


class NoExecutor(Exception):
    """No executor is going to answer a pin."""


class Occupied(Exception):
    """A pin has waited behind slow work, and another executor can take it."""


class _Exchange:
    """Stands for the policy's sockets during one pin, and labels its messages."""

    def __init__(
        self,
        answers: Any,
        pushers: Any,
        label: Label,
        begin_wait: Callable[[str], Callable[[], bool]],
        on_time_out: Callable[[str], None],
    ) -> None:
        """``begin_wait`` takes the address of a pin, and gives a test of whether the wait is in vain."""
        self._answers = answers
        self._pushers = pushers
        self._on_time_out = on_time_out
        self._label = label
        self._begin_wait = begin_wait
        self._is_in_vain: Callable[[], bool] = bool
        self._address = ""
        self._message = b""

    def get(self, address: str) -> "_Exchange":
        self._address = address
        return self

    def send(self, message: bytes) -> None:
        self._message = message
        self._is_in_vain = self._begin_wait(self._address)
        self._pushers.get(self._address).send(self._label.on(message))

    def recv(self) -> bytes:
        try:
            while True:
                answer = self._next_message()
                # Reports only renew the wait. An executor of an earlier release sends no label.
                if label_of(answer).kind == b"" or label_of(answer) == self._label:
                    return answer
        except zmq.Again:
            withdrawn = self._label._replace(kind=WITHDRAWN)
            self._pushers.get(self._address).send(withdrawn.on(self._message))
            self._on_time_out(self._address)
            raise

    def _next_message(self) -> bytes:
        """Wait as long as Cloudburst does, unless the executor dies. No call is placed meanwhile."""
        for _ in range(_ANSWER_MS // _LOOK_MS):
            if self._answers.poll(_LOOK_MS):
                message: bytes = self._answers.recv()
                return message
            if self._is_in_vain():
                break
        raise zmq.Again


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
    def watching(
        self, policy: Any, membership: Membership, name: str, free: Any, tries_once: bool
    ) -> Iterator[None]:
        """Follow the time-outs of a pin on the executors ``free``. May raise the errors above."""
        # Cloudburst calls itself if it cannot place functions together. A pin must have only one label.
        if isinstance(policy.pusher_cache, _Exchange):
            yield
            return
        address_of = self._server.sched_utils.get_pin_address
        executors = {address_of(*executor): executor for executor in free}
        label = Label(PIN, new_pin_id())
        self._fatal_at.pop(name, None)

        loading: Set[str] = set()

        def must_move(location: str) -> bool:
            process = membership.process_at(location)
            # A slow constructor occupies its executor, too, but would be as slow on any other.
            if process and process.activity == label.activity:
                loading.add(location)
            if location in loading or not (process and process.is_occupied()):
                return False
            others = set(map(location_of, free)).difference([location], membership.away, membership.slow)
            return tries_once or bool(others)

        def begin_wait(address: str) -> Callable[[], bool]:
            location = location_of(executors[address])
            process = membership.process_at(location)

            def is_in_vain() -> bool:
                if must_move(location):
                    return True
                has_died = process.is_dead if process else location in membership.dead
                # If no executor is left, one may be restarting, as after the deletion of a DAG.
                return has_died and not membership.dead.issuperset(map(location_of, free))

            return is_in_vain

        def note_time_out(address: str) -> None:
            self._silent.setdefault(name, set()).add(executors[address])
            if list(membership.causes).count(label.activity) >= _DEATHS_MAX:
                _log.error("%s is not pinned: %d executors died of its pin", name, _DEATHS_MAX)
                self._fatal_at[name] = time.monotonic()
                raise NoExecutor from None
            if tries_once or membership.dead.issuperset(map(location_of, free)):
                raise NoExecutor from None
            if must_move(location_of(executors[address])):
                raise Occupied from None

        socket, pushers = policy.pin_accept_socket, policy.pusher_cache
        exchange = _Exchange(socket, pushers, label, begin_wait, note_time_out)
        policy.pin_accept_socket = policy.pusher_cache = exchange
        try:
            yield
        finally:
            policy.pin_accept_socket, policy.pusher_cache = socket, pushers

    def forget(self, executor: Executor) -> None:
        """Forget an executor that has been dead for long."""
        for executors in self._silent.values():
            executors.discard(executor)

    def unpin(self, policy: Any, name: str) -> None:
        """End the executors that may still be loading a function. Cloudburst ends the others."""
        for executor in sorted(self._silent.pop(name, ())):
            if executor not in policy.function_locations.get(name, ()):
                address = self._server.sched_utils.get_unpin_address(*executor)
                policy.pusher_cache.get(address).send_string(name)
