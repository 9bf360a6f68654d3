"""The scheduler's end of the link: a thread that decides when a call starts, and what it must read."""

import functools
import heapq
import itertools
import logging
import os
import select
import threading
import time
from collections import OrderedDict, deque
from typing import Any, Callable, Deque, Dict, List, Optional, Set, Tuple

import zmq

from .._protocol import control
from .._protocol.call_context import CallContext
from .._protocol.session_tokens import UNTOLD, Session
from .._protocol.try_summary import digest_of
from .deaths import Deaths
from .deferred_jobs import MainLoop
from .duplicates import Duplicates
from .key_reservations import HotKeys
from .liveness import Liveness
from .presence import Presence
from .put_relay import Relay
from .recent_writes import RecentWrites
from .tries import Tries, Try

#: How long calls wait at least for the token of a commit. Then they read the store's log instead.
_HELD_S = 0.02
#: The executor of a commit may be dead. After this time, all sidecars know the commit anyway.
_UNTOLD_S = 25.0
#: How often the thread looks at the clock while something waits.
_TICK_MS = 5
#: How often the thread looks for dead executors.
_CHECK_S = 0.2
#: A dead machine closes no connection. So ZeroMQ closes it if heartbeats get no answer for this long.
_HEARTBEAT_MS, _HEARTBEAT_TIMEOUT_MS = 1000, 5000
#: An executor that has not reported after this time does not know this scheduler.
_FIRST_REPORT_S = 10.0
#: A flood of messages must not hold up the calls that are due.
_READ_AT_ONCE = 1000
_QUESTIONS = (
    control.COMMITTING,
    control.MERGING,
    control.RUNS,
    control.WANTS_BRANCH_STATUS,
    control.WANTS_SESSION,
)
_log = logging.getLogger("aft_cloudburst")


class Dispatcher:
    """Cloudburst's main loop calls the public methods."""

    def __init__(
        self, address: str, deadline_s: float, main_loop: MainLoop, take_over: Callable[[Try], None]
    ) -> None:
        self._main_loop = main_loop
        #: Is called in the main loop for each abandoned try.
        self._take_over = take_over
        #: Whether the store has update-atomic, by the last report of an executor.
        self.has_isolation = False
        self._context: Any = zmq.Context.instance()
        self._socket = self._context.socket(zmq.ROUTER)
        # A message to an executor that has ended must fail.
        self._socket.router_mandatory = 1
        self._socket.heartbeat_ivl = _HEARTBEAT_MS
        self._socket.heartbeat_timeout = _HEARTBEAT_TIMEOUT_MS
        self._socket.bind(address)
        self._wakes, self._wake = os.pipe()
        os.set_blocking(self._wake, False)
        #: Guards all fields below.
        self._lock = threading.Lock()
        self._pushers: Dict[str, Any] = {}
        self._session = Session()
        self.presence = Presence()
        self._relay = Relay(self._socket, self.presence, deadline_s)
        is_connected = functools.partial(control.is_connected, self._socket)
        self._liveness = Liveness(is_connected)
        self._deaths = Deaths(is_connected)
        self._check_at = 0.0
        self._tries = Tries()
        self._hot_keys = HotKeys(deadline_s)
        self._recent_writes = RecentWrites()
        #: The try that runs on each executor, if its call has met a death before.
        self._watched: Dict[str, str] = {}
        self._duplicates = Duplicates(self._liveness, deadline_s)
        #: Orders commits and calls.
        self._numbers = itertools.count()
        #: The number and the end of the wait for each commit that is under way, oldest first.
        self._committing: Dict[bytes, Tuple[int, float]] = OrderedDict()
        #: The commits that no call waits for any more, each with the time when it is forgotten.
        self._untold: Dict[bytes, float] = OrderedDict()
        #: The calls that wait for the commits with lower numbers.
        self._held: Deque[Tuple[int, Try]] = deque()
        #: A heap of the retries that pause.
        self._paused: List[Tuple[float, int, Try]] = []
        threading.Thread(target=self._run, name="aft dispatcher", daemon=True).start()

    def add(self, placed: Try) -> bool:
        """Begin to watch a try. Returns ``False`` if one of its executors is dead."""
        with self._lock:
            if not self._deaths.dead.isdisjoint(placed.locations.values()):
                return False
            self._tries.running[placed.context.try_name] = placed
            return True

    def start(self, placed: Try) -> None:
        """Start a try in its turn. It reads the writes of all calls that have answered."""
        context = placed.context
        with self._lock:
            if context.fingerprint and not self._admit(placed):
                self._wake_up()
                return
            may_wait = context.failures or self._committing or self._held
            if may_wait or placed.is_abandoned:
                self._line_up(placed)
                return
            placed.start()
            message = placed.call.start_message(placed, self._tokens())
        try:
            # The thread of Cloudburst's own sockets is awake, since it has sent the schedules.
            placed.call.placement_context.pushers.get(placed.endpoint).send(message, zmq.DONTWAIT)
        except zmq.Again:
            # The queue of a dead executor is full.
            with self._lock:
                self._send(placed.endpoint, message)

    def hand_back(self, context: CallContext) -> Optional[CallContext]:
        """End a try that has failed, and give the context of the next one. ``None`` if there is none."""
        with self._lock:
            self._hot_keys.release(context.try_name)
            return self._tries.hand_back(context)

    def call_of(self, try_name: str) -> Any:
        """Give the call of a running try. ``None`` if this scheduler has not placed it."""
        with self._lock:
            placed = self._tries.running.get(try_name)
            return placed and placed.call

    def end_call(self, transaction_id: str, call_id: str) -> None:
        """Let the next duplicate start, after the scheduler itself has answered a call."""
        with self._lock:
            self._duplicates.ended(transaction_id, call_id)

    def has_room_for(self, transaction_id: str) -> bool:
        """Whether one more call with an id can wait."""
        with self._lock:
            return not self._duplicates.is_full(transaction_id)

    def _admit(self, placed: Try) -> bool:
        """Whether no other call with the same id runs."""
        locations = list(placed.locations.values())
        copy = self._duplicates.copy(
            placed.context.transaction_id, placed.call.call_id, locations, placed
        )
        return self._duplicates.admit(copy)

    def _line_up(self, placed: Try) -> None:
        if placed.context.hot_keys:
            self._hot_keys.add(placed)
            self._wake_up()
        else:
            self._start(placed)

    def _start(self, placed: Try) -> None:
        pause_s = placed.context.pause_s
        if pause_s > 0:
            heapq.heappush(self._paused, (time.monotonic() + pause_s, next(self._numbers), placed))
            self._wake_up()
        elif self._committing or self._held:
            self._held.append((next(self._numbers), placed))
        else:
            self._push(placed)

    def put(self, key: str, value: bytes) -> int:
        """Commit a value through the sidecar of any executor, and return the timestamp."""
        with self._lock:
            job = self._relay.add(key, value, is_awaited=True)
            self._wake_up()
        timestamp = job.wait()
        if self.has_isolation:
            with self._lock:
                self._recent_writes.note([digest_of(key)])
        return timestamp

    def session(self) -> List[str]:
        """Give the session tokens of all calls that have answered."""
        with self._lock:
            return self._tokens_now()

    def _wake_up(self) -> None:
        try:
            os.write(self._wake, b".")
        except BlockingIOError:
            # The thread has been woken already.
            return

    def _run(self) -> None:
        # ZeroMQ's own poller makes further system calls for each wait.
        poller = select.poll()
        poller.register(self._socket.getsockopt(zmq.FD), select.POLLIN)
        poller.register(self._wakes, select.POLLIN)
        while True:
            # A send can use up the signal of a message that has arrived.
            ready = dict(poller.poll(0 if control.has_message(self._socket) else self._patience_ms()))
            try:
                if self._wakes in ready:
                    os.read(self._wakes, 4096)
                self._handle_arrived()
            except Exception:
                _log.exception("cannot handle a message on the port %d", control.PORT)
            with self._lock:
                self._check_executors()
                self._send_due()
            self._main_loop.call_if_due()

    def _patience_ms(self) -> int:
        """How long the thread may wait for a message."""
        if self._paused or self._relay.has_jobs() or self._duplicates.has_waiting():
            return _TICK_MS
        return round(1000 * (_HELD_S if self._committing else _CHECK_S))

    def _send_due(self) -> None:
        if self._relay.has_jobs():
            self._relay.send_due()
        if self._duplicates.has_waiting():
            for placed in self._duplicates.due():
                self._line_up(placed)
        for placed in self._hot_keys.due():
            self._start(placed)
        for placed in self._due():
            self._push(placed)

    def _check_executors(self) -> None:
        now = time.monotonic()
        if now < self._check_at:
            return
        self._check_at = now + _CHECK_S
        died = self._deaths.find()
        for location in died:
            _log.warning("the executor %s is dead", location)
            self.presence.note_death(location)
        if died:
            self._rescue_calls(died)
        for name, placed in list(self._tries.running.items()):
            # Such a sink never tells the end of a call.
            is_old = now > placed.placed_at + _FIRST_REPORT_S
            if is_old and not self._deaths.has_reported(placed.sink_location):
                self._end_try(name)

    def _rescue_calls(self, died: Set[str]) -> None:
        """End the tries of executors that have died or restarted."""
        were_running = {self._watched.pop(location, "") for location in died}
        for placed in self._tries.on(died):
            # Before a call's first death, nothing tells whether it runs or stands in a queue.
            may_have_run = not placed.context.deaths or placed.context.try_name in were_running
            placed.is_suspect = placed.is_started and may_have_run
            placed.status.has_failed = True
            for endpoint, trigger in placed.call.bypass(placed, died):
                self._send(endpoint, trigger)
            # A living sink decides about a running try itself.
            if placed.sink_location in died or not placed.is_started:
                self._tries.abandon(placed)
                self._hot_keys.release(placed.context.try_name)
                self._main_loop.add(functools.partial(self._take_over, placed))

    def _end_try(self, try_name: str, has_committed: bool = False) -> None:
        self._hot_keys.release(try_name)
        placed = self._tries.end(try_name, has_committed)
        if placed is not None and placed.context.fingerprint:
            self._duplicates.ended(placed.context.transaction_id, placed.call.call_id)

    def _handle_arrived(self) -> None:
        # After a stall of this process, an executor whose report is still unread would count as dead.
        for frames in itertools.islice(control.receive(self._socket), _READ_AT_ONCE):
            self._handle(*frames)

    def _handle(self, sender: bytes, kind: bytes, name: bytes, *more: bytes) -> None:
        decision = b""
        with self._lock:
            needs_answer = kind in _QUESTIONS
            if kind == control.COMMITTING:
                self._committing[name] = next(self._numbers), time.monotonic() + _HELD_S
                decision = self._decide(name, control.Intent.decode(more[0])) if more else b""
            elif kind == control.COMMITTED:
                was_announced = self._committing.pop(name, None) or self._untold.pop(name, None)
                needs_answer = not was_announced
                self._note_outcome(name, *more)
            elif kind == control.PRESENT:
                self._note_report(name.decode(), sender)
                self.presence.note(name.decode(), sender)
                self._liveness.note(name.decode(), sender)
                self.has_isolation = control.ISOLATION in more
            elif kind == control.AWAY:
                # The executor's main thread sends this, too, but on another socket.
                if control.REPORT in more:
                    self._note_report(name.decode(), sender)
                self.presence.note(name.decode(), None)
            elif kind == control.ENDED:
                self._end_try(name.decode())
            elif kind == control.BRANCH_STATUS:
                self._tries.note_branch_status(name.decode(), more[0])
            elif kind == control.MERGING:
                self._tries.note_branch_status(more[0].decode(), more[1])
            elif kind == control.WANTS_BRANCH_STATUS:
                decision = self._tries.branch_status(more[0].decode()).encode()
            elif kind == control.WANTS_SESSION:
                decision = " ".join(self._tokens_now()).encode()
            elif kind == control.SUSPENDED:
                self._hot_keys.release(name.decode())
            elif kind == control.BLOCKED:
                self._hot_keys.release_on(name.decode())
            elif kind == control.RUNS:
                self._watched[more[0].decode()] = more[1].decode()
            elif kind == control.TAKEN:
                self._relay.taken(name, sender, " ".join(self._tokens_now()).encode())
            elif kind in (control.PUT, control.PUT_IF_MISSING):
                self._relay.add(more[0].decode(), more[1], is_awaited=False, kind=kind)
            else:
                self._relay.answered(kind, name, more[0].decode())
        if needs_answer:
            control.send(self._socket, sender, control.NOTED, name, decision)

    def _note_outcome(self, name: bytes, token: bytes, ended_try: bytes = b"") -> None:
        self._session.add(token)
        self._recent_writes.end(name, has_committed=bool(token))
        if ended_try:
            self._end_try(ended_try.decode(), has_committed=True)

    def _note_report(self, location: str, sender: bytes) -> None:
        if self._deaths.note(location, sender):
            self._rescue_calls({location})

    def _decide(self, name: bytes, intent: control.Intent) -> bytes:
        """Answer a sink that is about to end its call."""
        if self._tries.is_abandoned(intent.try_name):
            return control.ABANDONED
        if intent.written and self._hot_keys.must_yield(intent.written, intent.first_conflict_at):
            return control.YIELD
        placed = self._tries.running.get(intent.try_name)
        # Only the scheduler of a try knows its start.
        started_at = placed.started_at if placed else float("inf")
        if intent.written and not self._recent_writes.admit(name, intent, started_at):
            return control.YIELD
        if placed is None:
            return b""
        placed.commit_id = intent.commit_id
        placed.response = intent.response
        return control.GRANTED

    def _due(self) -> List[Try]:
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

    def _tokens_now(self) -> List[str]:
        """Give tokens without a wait. The answer of a commit under way may overtake its token."""
        return [*self._tokens(), UNTOLD] if self._committing else self._tokens()

    def _push(self, placed: Try) -> None:
        if not placed.is_abandoned:
            placed.start()
            self._send(placed.endpoint, placed.call.start_message(placed, self._tokens()))

    def _send(self, endpoint: str, message: bytes) -> None:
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
