"""Clients that speak Cloudburst's protocol, and note each answer, however late it comes."""

from __future__ import annotations

import random
import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import zmq

from cloudburst_cluster import load, messages
from cloudburst_faults.future_readers import AnyScheduler
from cloudburst_faults.history import Answer, Call, Outcome, Read
from cloudburst_faults.workload import Request

_CALL_DAG_PORT = 5005
#: The number of clients. Each one waits for its answer, but makes its next call after `_WAIT_S`.
_CLIENTS = 6
_WAIT_S = 1.0
_CALLS_OF_AN_ID_MAX = 4
_AFTER_REFUSAL_S = 0.2


@dataclass
class _Awaited:
    request: Request
    #: The time of the next read of the future.
    poll_at: float = 0


class Clients:
    """One thread calls `step` repeatedly. Other threads may call the other public methods."""

    def __init__(
        self, ip: str, schedulers: Sequence[str], clock: Callable[[], float], seed: int
    ) -> None:
        self.calls: list[Call] = []
        self._schedulers = schedulers
        self._now = clock
        self._random = random.Random(f"clients {seed}")
        self._lock = threading.Lock()
        self._store = AnyScheduler(schedulers, ip)
        self._responses = self._store.context.socket(zmq.PULL)
        self._address = f"tcp://{ip}:{self._responses.bind_to_random_port(f'tcp://{ip}')}"
        self._queue: deque[Request] = deque()
        self._source: Callable[[], Request] | None = None
        self._interval_s = 0.0
        self._send_at = 0.0
        self._awaited: dict[Call, _Awaited] = {}
        self._calls_of: dict[int, int] = defaultdict(int)
        #: The sockets on which a scheduler has yet to acknowledge a call, and its free sockets.
        self._sent: dict[zmq.Socket[bytes], Call] = {}
        self._free: dict[int, list[zmq.Socket[bytes]]] = defaultdict(list)
        self._by_name: dict[str, Call] = {}
        #: The direct responses by the name of their call, which only the later acknowledgement tells.
        self._early: dict[str, list[Answer]] = defaultdict(list)

    def close(self) -> None:
        self._store.close()

    def submit(self, requests: Sequence[Request]) -> None:
        with self._lock:
            self._queue.extend(requests)

    def draw_from(self, source: Callable[[], Request] | None, interval_s: float = 0) -> None:
        """Make calls continuously with at least this interval, or stop doing so."""
        with self._lock:
            self._source = source
            self._interval_s = interval_s

    def awaits_a_call(self, since: float, until: float = float("inf")) -> bool:
        """Whether a call that began in this period may still get its first answer."""
        with self._lock:
            is_queued = bool(self._queue) and self._now() <= until
            return is_queued or any(since <= call.began <= until for call in self._awaited)

    def reconnect(self, scheduler: int) -> None:
        """Connect again after a scheduler's restart, and give up its calls that have no future.

        The client repeats all ids, so that duplicates also race with the calls that are taken up.
        """
        with self._lock:
            waiting = [socket for socket, call in self._sent.items() if call.scheduler == scheduler]
            for socket in [*waiting, *self._free.pop(scheduler, ())]:
                self._sent.pop(socket, None)
                socket.close(linger=0)
            for call in [call for call in self._awaited if call.scheduler == scheduler]:
                self._repeat(self._awaited[call].request)
                if not call.has_future:
                    del self._awaited[call]

    def read_futures_again(self) -> None:
        """Find the values that have replaced earlier ones, or have come after the client gave up."""
        for call in self.calls:
            if call.has_future:
                with self._lock:
                    self._take_futures()
                    if stored := self._store.lww(call.name):
                        self._note_future(call, stored.value)

    def step(self) -> None:
        with self._lock:
            self._take_replies()
            self._take_responses()
            self._poll_futures()
            self._take_futures()
            self._send_next()
        time.sleep(0.002)

    def _send_next(self) -> None:
        now = self._now()
        waiting = sum(now < call.began + _WAIT_S for call in self._awaited)
        if now < self._send_at or waiting >= _CLIENTS:
            return
        if self._queue:
            self._send(self._queue.popleft())
        elif self._source:
            self._send(request := self._source())
            # A duplicate that runs concurrently with the first call.
            if self._random.random() < 0.05:
                self._repeat(request)

    def _send(self, request: Request) -> None:
        scheduler = self._random.randrange(len(self._schedulers))
        socket = self._free[scheduler].pop() if self._free[scheduler] else self._connect(scheduler)
        call = Call(request.operation, self._now(), scheduler, request.is_direct)
        socket.send(request.message(self._address).SerializeToString())
        self.calls.append(call)
        self._sent[socket] = call
        self._awaited[call] = _Awaited(request)
        self._calls_of[request.operation.number] += 1
        self._send_at = call.began + self._interval_s

    def _connect(self, scheduler: int) -> zmq.Socket[bytes]:
        socket = self._store.context.socket(zmq.REQ)
        socket.connect(f"tcp://{self._schedulers[scheduler]}:{_CALL_DAG_PORT}")
        return socket

    def _repeat(self, request: Request) -> None:
        operation = request.operation
        is_safe = operation.has_id or operation.is_closing
        if is_safe and self._calls_of[operation.number] < _CALLS_OF_AN_ID_MAX:
            self._queue.append(request)

    def _take_replies(self) -> None:
        for socket, _ in zmq.zmq_poll([(socket, zmq.POLLIN) for socket in self._sent], 0):
            call = self._sent.pop(socket)
            reply = messages().GenericResponse.FromString(socket.recv())
            self._free[call.scheduler].append(socket)
            if not reply.success:
                refusal = f"refusal {reply.error}: {reply.response_id}"
                self._note(call, Answer(self._now(), Outcome.ERROR, text=refusal))
                self._send_at = self._now() + _AFTER_REFUSAL_S
                continue
            call.name = reply.response_id
            self._by_name[call.name] = call
            for answer in self._early.pop(call.name, ()):
                self._note(call, answer)

    def _take_responses(self) -> None:
        while self._responses.poll(0):
            response = self._responses.recv()
            name = messages().Note.FromString(response).text
            if name in self._by_name:
                self._note(self._by_name[name], self._answer(response))
            else:
                self._early[name].append(self._answer(response))

    def _poll_futures(self) -> None:
        for call, awaited in list(self._awaited.items()):
            now = self._now()
            if call.has_future and now >= awaited.poll_at:
                awaited.poll_at = now + min(0.01 + (now - call.began) / 5, 1)
                self._store.poll(call.name)

    def _take_futures(self) -> None:
        for name, value in self._store.arrived():
            self._note_future(self._by_name[name], value)

    def _note_future(self, call: Call, value: bytes) -> None:
        answer = self._answer(value)
        if not call.answers or call.answers[-1]._replace(at=answer.at) != answer:
            self._note(call, answer)

    def _note(self, call: Call, answer: Answer) -> None:
        call.answers.append(answer)
        if not (awaited := self._awaited.pop(call, None)):
            return
        is_settled = answer.outcome is Outcome.RESULT or call.operation.raises
        checks_the_id = call.operation.has_id and self._random.random() < 0.1
        if not is_settled or checks_the_id:
            self._repeat(awaited.request)

    def _answer(self, data: bytes) -> Answer:
        value = load(data)
        if isinstance(value, dict):
            reads = tuple(Read(*read) for read in value["reads"])
            versions = tuple(value["versions"])
            return Answer(self._now(), Outcome.RESULT, reads, number=value["number"], versions=versions)
        text, _ = value
        named = (outcome for outcome in (Outcome.UNKNOWN, Outcome.RESULT_LOST) if outcome.value in text)
        return Answer(self._now(), next(named, Outcome.ERROR), text=text)
