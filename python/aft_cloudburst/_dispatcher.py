"""The scheduler's end of the link: a thread that decides when a call starts, and what it must read."""

import heapq
import itertools
import logging
import os
import threading
import time
from collections import OrderedDict, deque
from typing import Any, Callable, Deque, Dict, List, NamedTuple, Sequence, Tuple

import zmq

from . import _link as link
from ._duplicates import Duplicates
from ._liveness import Liveness
from ._presence import Presence
from ._relay import Relay
from ._session import UNTOLD, Session

#: How long calls wait for the token of a commit. Then they start, and read the store's log instead.
_HELD_S = 0.02
#: The executor of a commit may be dead. After this time, all sidecars know the commit anyway.
_UNTOLD_S = 25.0
#: How often the thread looks at the clock while something waits.
_TICK_MS = 5
#: A flood of messages must not hold up the calls that are due.
_READ_AT_ONCE = 1000
_log = logging.getLogger("aft_cloudburst")


class Start(NamedTuple):
    """The message that starts a call."""

    endpoint: str
    #: Makes the message from the session tokens.
    make: Callable[[List[str]], bytes]


class Dispatcher:
    """Cloudburst's main loop calls the public methods."""

    def __init__(self, address: str, deadline_s: float) -> None:
        self._context: Any = zmq.Context.instance()
        self._socket = self._context.socket(zmq.ROUTER)
        # A message to an executor that has ended must fail.
        self._socket.router_mandatory = 1
        self._socket.bind(address)
        self._wakes, self._wake = os.pipe()
        os.set_blocking(self._wake, False)
        #: Guards all fields below.
        self._lock = threading.Lock()
        self._pushers: Dict[str, Any] = {}
        self._session = Session()
        self.presence = Presence()
        self._relay = Relay(self._socket, self.presence, deadline_s)
        self._liveness = Liveness(lambda sender: link.is_connected(self._socket, sender))
        self._duplicates = Duplicates(self._liveness, deadline_s)
        #: Orders commits and calls.
        self._numbers = itertools.count()
        #: The number and the end of the wait for each commit that is under way, oldest first.
        self._committing: Dict[bytes, Tuple[int, float]] = OrderedDict()
        #: The commits that no call waits for any more, each with the time when it is forgotten.
        self._untold: Dict[bytes, float] = OrderedDict()
        #: The calls that wait for the commits with lower numbers.
        self._held: Deque[Tuple[int, Start]] = deque()
        #: A heap of the retries that pause.
        self._paused: List[Tuple[float, int, Start]] = []
        threading.Thread(target=self._run, name="aft dispatcher", daemon=True).start()

    def start(self, start: Start, pause_s: float, pushers: Any) -> None:
        """Start a call that reads the writes of all calls that have answered.

        ``pushers`` are Cloudburst's own sockets. Their thread is awake, since it has sent the schedules.
        """
        with self._lock:
            if pause_s > 0 or self._committing or self._held:
                self._start(start, pause_s)
                return
            message = start.make(self._tokens())
        try:
            pushers.get(start.endpoint).send(message, zmq.DONTWAIT)
        except zmq.Again:
            # The queue of a dead executor is full.
            with self._lock:
                self._push(start)

    def start_in_turn(
        self, start: Start, pause_s: float, ids: Tuple[str, str], locations: Sequence[str]
    ) -> None:
        """Like `start`, but after the running call with the same id. ``ids``: transaction and call."""
        with self._lock:
            if self._duplicates.admit(self._duplicates.copy(*ids, locations, start)):
                self._start(start, pause_s)
            else:
                self._wake_up()

    def has_room_for(self, transaction_id: str) -> bool:
        """Whether one more call with an id can wait."""
        with self._lock:
            return not self._duplicates.is_full(transaction_id)

    def _start(self, start: Start, pause_s: float) -> None:
        if pause_s > 0:
            heapq.heappush(self._paused, (time.monotonic() + pause_s, next(self._numbers), start))
            self._wake_up()
        elif self._committing or self._held:
            self._held.append((next(self._numbers), start))
        else:
            self._push(start)

    def put(self, key: str, value: bytes) -> int:
        """Commit a value through the sidecar of any executor, and return the timestamp."""
        with self._lock:
            job = self._relay.add(key, value, is_awaited=True)
            self._wake_up()
        return job.wait()

    def _wake_up(self) -> None:
        try:
            os.write(self._wake, b".")
        except BlockingIOError:
            # The thread has been woken already.
            return

    def _run(self) -> None:
        poller = zmq.Poller()
        poller.register(self._socket, zmq.POLLIN)
        poller.register(self._wakes, zmq.POLLIN)
        while True:
            is_waiting = self._committing or self._paused or self._relay.has_jobs()
            ready = dict(poller.poll(_TICK_MS if is_waiting or self._duplicates.has_waiting() else None))
            try:
                if self._wakes in ready:
                    os.read(self._wakes, 4096)
                if self._socket in ready:
                    self._handle_arrived()
            except Exception:
                _log.exception("cannot handle a message on the port %d", link.PORT)
            with self._lock:
                self._relay.send_due()
                for start in self._duplicates.due():
                    self._start(start, 0.0)
                for start in self._due():
                    self._push(start)

    def _handle_arrived(self) -> None:
        # After a stall of this process, an executor whose report is still unread would count as dead.
        for frames in itertools.islice(link.receive(self._socket), _READ_AT_ONCE):
            self._handle(*frames)

    def _handle(self, sender: bytes, kind: bytes, name: bytes, *more: bytes) -> None:
        with self._lock:
            needs_answer = kind == link.COMMITTING
            if kind == link.COMMITTING:
                self._committing[name] = next(self._numbers), time.monotonic() + _HELD_S
            elif kind == link.COMMITTED:
                was_announced = self._committing.pop(name, None) or self._untold.pop(name, None)
                needs_answer = not was_announced
                self._session.add(*more)
            elif kind == link.PRESENT:
                self.presence.note(name.decode(), sender)
                self._liveness.note(name.decode(), sender)
            elif kind == link.AWAY:
                self.presence.note(name.decode(), None)
            elif kind == link.ENDED:
                self._duplicates.ended(name.decode(), more[0].decode())
            elif kind == link.TAKEN:
                self._relay.taken(name, sender)
            elif kind == link.PUT:
                self._relay.add(more[0].decode(), more[1], is_awaited=False)
            else:
                self._relay.answered(kind, name, more[0].decode())
        if needs_answer:
            link.send(self._socket, sender, link.NOTED, name)

    def _due(self) -> List[Start]:
        now, due, oldest = time.monotonic(), [], float("inf")
        while self._paused and self._paused[0][0] <= now:
            due.append(heapq.heappop(self._paused)[2])
        while self._committing:
            name, (number, until) = next(iter(self._committing.items()))
            if now < until:
                oldest = number
                break
            del self._committing[name]
            self._untold[name] = now + _UNTOLD_S
        while self._held and self._held[0][0] < oldest:
            due.append(self._held.popleft()[1])
        return due

    def _tokens(self) -> List[str]:
        now = time.monotonic()
        while self._untold and next(iter(self._untold.values())) <= now:
            del self._untold[next(iter(self._untold))]
        tokens = self._session.tokens()
        return [*tokens, UNTOLD] if self._untold else tokens

    def _push(self, start: Start) -> None:
        endpoint = start.endpoint
        message = start.make(self._tokens())
        try:
            if endpoint not in self._pushers:
                pusher = self._context.socket(zmq.PUSH)
                # A dead executor must not hold up other calls.
                pusher.linger = pusher.sndhwm = 0
                pusher.connect(endpoint)
                self._pushers[endpoint] = pusher
            self._pushers[endpoint].send(message, zmq.DONTWAIT)
        except zmq.ZMQError as error:
            _log.error("cannot start a call at %s: %s", endpoint, error)
