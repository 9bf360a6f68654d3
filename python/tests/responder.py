"""The fake's node behind a real socket, in a thread. Tests can plan faults for its answers."""

from __future__ import annotations

import contextlib
import enum
import os
import selectors
import socket
import struct
import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeAlias

from aft._protocol.arguments import TRANSACTION_ID
from aft._protocol.flow import Reply, Request
from aft._single_steps import last_writer_wins
from aft._transport.directory import CALL
from aft._transport.frames import TRANSACT
from aft._wire import anna_pb2 as anna
from aft._wire import v1_pb2 as v1
from aft.testing import FakeAft

# Takes the reply address and the answer. Returns the messages to send instead, with their addresses.
AnswerFault: TypeAlias = Callable[[str, bytes], list[tuple[str, bytes]]]


# Without room in a transaction, the client buffers no write. So a fault for a put hits that put.
LIMITS = v1.LimitsResponse(
    value_bytes_max=64 << 20,
    message_bytes_max=128 << 20,
    keys_max=65_536,
    features=["default_isolation"],
)


def until(condition: Callable[[], object], seconds: float = 20.0) -> None:
    """Wait until a condition holds."""
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, "the condition did not hold in time"
        time.sleep(0.01)


@contextlib.contextmanager
def forked() -> Iterator[None]:
    """Fork a process that does nothing until the end of the block."""
    stays, goes = os.pipe()
    child = os.fork()
    if child == 0:
        os.close(goes)
        os.read(stays, 1)
        os._exit(0)
    try:
        yield
    finally:
        os.close(goes)
        os.close(stays)
        assert os.waitpid(child, 0)[1] == 0


class Caller:
    """The sidecar's end of a connection to the socket ``call``."""

    def __init__(self, connection: socket.socket) -> None:
        self.connection = connection
        self._received = b""

    def requests(self) -> list[tuple[int, int, bytes]] | None:
        """Receive requests; ``None`` at the end of the connection."""
        data = b""
        # A client that closes the connection before it has read all answers resets the connection.
        with contextlib.suppress(ConnectionError):
            data = self.connection.recv(1 << 20)
        if not data:
            return None
        self._received += data
        found = []
        while len(self._received) >= 9:
            length, number, code = struct.unpack_from(">IIB", self._received)
            if len(self._received) < 4 + length:
                break
            found.append((number, code, self._received[9 : 4 + length]))
            self._received = self._received[4 + length :]
        return found

    def answer(self, number: int, reply: bytes) -> None:
        # A client that has given up has closed the connection.
        with contextlib.suppress(OSError):
            self.connection.sendall(struct.pack(">II", 4 + len(reply), number) + reply)


class Kind(enum.Enum):
    """The last part of a request."""

    START = "start"
    GET = "get"
    PUT = "put"
    CONTINUE = "continue"
    COMMIT = "commit"
    ABORT = "abort"


def kind_of(request: Request) -> Kind:
    """Name a request after its last part."""
    last = request.WhichOneof("end") or "".join(step.WhichOneof("step") for step in request.steps[-1:])
    kinds = {kind.value: kind for kind in Kind} | {"outcome": Kind.COMMIT}
    continues = request.from_node or request.HasField("resume")
    return kinds.get(last, Kind.CONTINUE if continues else Kind.START)


def request_of(single: anna.KeyRequest) -> Request:
    """Translate a get or a put of `AftIpcClient`."""
    payloads = {one.key: one.payload for one in single.tuples}
    request = Request(attempt=payloads.pop(TRANSACTION_ID, b"").decode())
    step = request.steps.add()
    for key, payload in payloads.items():
        if single.type == anna.GET:
            step.get.keys.append(key)
        else:
            step.put.changes.add(key=key, value=anna.LWWValue.FromString(payload).value)
    return request


def answer_of(request: Request, reply: Reply) -> anna.KeyResponse:
    """Translate the reply to `request_of`."""
    if reply.HasField("error"):
        return anna.KeyResponse(error=anna.RETRY, detail=reply.error.detail)
    answer = anna.KeyResponse(token=reply.token)
    for change in request.steps[0].put.changes:
        answer.tuples.add(key=change.key)
    for entry in reply.results[0].entries:
        if entry.HasField("value"):
            lattice, payload = last_writer_wins(entry.value, timestamp=1)
            answer.tuples.add(key=entry.key, lattice_type=lattice, payload=payload)
        else:
            answer.tuples.add(key=entry.key, error=anna.KEY_DNE)
    return answer


class Responder:
    """Answers like a sidecar, unless a fault is planned for the next answer of a kind."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._fake = FakeAft()
        self.node = self._fake._nodes[0]
        self.versions = self.node.cluster.versions
        self.limits = LIMITS
        self.held: list[tuple[str, bytes]] = []
        self.seen: dict[Kind, list[Request]] = defaultdict(list)
        self.callers: dict[int, Caller] = {}
        self._faults: dict[Kind, deque[AnswerFault]] = defaultdict(deque)
        path = Path(directory) / CALL
        path.unlink(missing_ok=True)
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._listener.bind(str(path))
        self._listener.listen()
        # The test's end of a line to the thread, and the thread's end.
        self._control, self._orders = socket.socketpair()
        self._selector = selectors.PollSelector()
        for source in (self._listener, self._orders):
            self._selector.register(source, selectors.EVENT_READ)
        self._failure: BaseException | None = None
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def next(self, kind: Kind, fault: AnswerFault, times: int = 1) -> None:
        """Plan a fault for the next answers to this kind of request."""
        self._faults[kind].extend([fault] * times)

    def hold(self, address: str, reply: bytes) -> list[tuple[str, bytes]]:
        """A fault: keep the answer back until `release`."""
        self.held.append((address, reply))
        return []

    def release(self) -> None:
        """Send the answers that were kept back."""
        self._control.sendall(b"r")
        assert self._control.recv(1)

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._control.sendall(b"s")
        self._thread.join(10)
        self._control.close()
        if self._failure is not None:
            raise self._failure

    def _serve(self) -> None:
        try:
            while all(self._take(key.fd) for key, _ in self._selector.select()):
                pass
        except BaseException as failure:
            self._failure = failure
        for used in (self._listener, self._orders, *(one.connection for one in self.callers.values())):
            used.close()

    def _take(self, descriptor: int) -> bool:
        """Serve a socket that is readable. Returns whether the thread goes on."""
        if descriptor == self._listener.fileno():
            caller = Caller(self._listener.accept()[0])
            self.callers[caller.connection.fileno()] = caller
            self._selector.register(caller.connection, selectors.EVENT_READ)
        elif descriptor != self._orders.fileno():
            self._serve_caller(descriptor)
        elif self._orders.recv(1) == b"r":
            self._send(self.held)
            self.held.clear()
            self._orders.sendall(b"d")
        else:
            return False
        return True

    def _serve_caller(self, descriptor: int) -> None:
        caller = self.callers[descriptor]
        requests = caller.requests()
        if requests is None:
            self._selector.unregister(caller.connection)
            self.callers.pop(descriptor).connection.close()
            return
        for number, code, message in requests:
            self._answer(code, message, f"{descriptor}:{number}")

    def _answer(self, code: int, message: bytes, address: str) -> None:
        is_single = code != TRANSACT
        request = (
            request_of(anna.KeyRequest.FromString(message)) if is_single else Request.FromString(message)
        )
        if request.wants_limits:
            self._send([(address, Reply(limits=self.limits).SerializeToString())])
            return
        self.seen[kind_of(request)].append(request)
        reply = self._fake.answer(self.node, request, 0)
        answer = (answer_of(request, reply) if is_single else reply).SerializeToString()
        planned = self._faults[kind_of(request)]
        self._send(planned.popleft()(address, answer) if planned else [(address, answer)])

    def _send(self, replies: list[tuple[str, bytes]]) -> None:
        for address, reply in replies:
            descriptor, number = map(int, address.split(":"))
            if caller := self.callers.get(descriptor):
                caller.answer(number, reply)
