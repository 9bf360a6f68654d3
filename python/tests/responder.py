"""An in-memory node behind real sockets, in a thread. Tests can plan faults for its answers."""

from __future__ import annotations

import contextlib
import os
import socket
import struct
import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, TypeAlias

import zmq

from aft._older.adapter import spell_out
from aft._older.kinds import ORIGINAL_KINDS, Kind, Stepwise
from aft._protocol.flow import Request
from aft._transport.directory import CALL
from aft._transport.frames import TRANSACT
from aft._wire import v1_pb2 as v1
from tests.older_node import Node

# Takes the reply address and the answer. Returns the messages to send instead, with their addresses.
AnswerFault: TypeAlias = Callable[[str, bytes], list[tuple[str, bytes]]]

BATCHED = "batched"

# Without room in a transaction, the client buffers no write. So a fault for a put hits that put.
LIMITS = v1.LimitsResponse(value_bytes_max=64 << 20, message_bytes_max=128 << 20, keys_max=65_536)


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


class InProcess(Stepwise):
    """Lets the adapter answer batched requests with a node."""

    def __init__(self, node: Node) -> None:
        super().__init__()
        self._node = node

    address = "responder"

    def ask(self, request: Any, within_s: float) -> Any:
        if request.needs_limits:
            request.check_limits(self._node.told_limits())
        return request.decode(self._node.answer(request.kind, request.encode(""))[1])


def kind_of(request: Request) -> Kind:
    """Name a batched request after its last part."""
    last = request.WhichOneof("end") or "".join(step.WhichOneof("step") for step in request.steps[-1:])
    kinds = {kind.value: kind for kind in Kind} | {"outcome": Kind.COMMIT}
    return kinds.get(last, Kind.CONTINUE if request.from_node else Kind.START)


class Responder:
    """Answers like a sidecar, unless a fault is planned for the next answer of a kind.

    Without ``calls`` it has only a socket for each kind of request, as the original AFT does.
    """

    def __init__(self, directory: Path, calls: bool | str = True) -> None:
        self.directory = directory
        self._calls = calls
        self.node = Node()
        self.limits = LIMITS
        self.held: list[tuple[str, bytes]] = []
        self.seen: dict[Kind, list[bytes]] = defaultdict(list)
        self._faults: dict[Kind, deque[AnswerFault]] = defaultdict(deque)
        self._context: zmq.Context[Any] = zmq.Context()
        self._listener: socket.socket | None = None
        self.callers: dict[int, Caller] = {}
        self._pushes: dict[str, zmq.Socket[Any]] = {}
        self._control = self._context.socket(zmq.PAIR)
        self._control.bind("inproc://control")
        self._thread = threading.Thread(target=self._serve)
        self._ready = threading.Event()
        self._failure: BaseException | None = None
        self._thread.start()
        assert self._ready.wait(10)

    def next(self, kind: Kind, fault: AnswerFault, times: int = 1) -> None:
        """Plan a fault for the next answers to this kind of request."""
        self._faults[kind].extend([fault] * times)

    def hold(self, address: str, reply: bytes) -> list[tuple[str, bytes]]:
        """A fault: keep the answer back until `release`."""
        self.held.append((address, reply))
        return []

    def release(self) -> None:
        """Send the answers that were kept back."""
        self._tell(b"release")

    def close(self) -> None:
        self._tell(b"stop")
        self._thread.join(10)
        self._control.close()
        self._context.term()
        if self._failure is not None:
            raise self._failure

    def _tell(self, what: bytes) -> None:
        self._control.send(what)
        assert self._control.poll(10_000)
        self._control.recv()

    def _serve(self) -> None:
        control = self._context.socket(zmq.PAIR)
        control.connect("inproc://control")
        pulls = {kind: self._context.socket(zmq.PULL) for kind in ORIGINAL_KINDS}
        poller = zmq.Poller()
        poller.register(control, zmq.POLLIN)
        if self._calls:
            path = Path(self.directory) / CALL
            path.unlink(missing_ok=True)
            self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            self._listener.bind(str(path))
            self._listener.listen()
            poller.register(self._listener, zmq.POLLIN)
        for kind, pull in pulls.items():
            pull.bind(f"ipc://{self.directory}/{kind.value}")
            poller.register(pull, zmq.POLLIN)
        self._ready.set()
        try:
            self._loop(control, pulls, poller)
        except BaseException as failure:
            self._failure = failure
        for used in (*pulls.values(), *self._pushes.values()):
            used.close(linger=0)
        for caller in self.callers.values():
            caller.connection.close()
        if self._listener is not None:
            self._listener.close()
        control.send(b"done")
        control.close()

    def _loop(self, control: Any, pulls: Any, poller: Any) -> None:
        while True:
            ready = dict(poller.poll())
            for kind, pull in pulls.items():
                if pull in ready:
                    self._answer(kind, pull.recv())
            if self._listener is not None and self._listener.fileno() in ready:
                caller = Caller(self._listener.accept()[0])
                self.callers[caller.connection.fileno()] = caller
                poller.register(caller.connection, zmq.POLLIN)
                continue
            for descriptor in ready.keys() & self.callers.keys():
                self._serve_caller(descriptor, poller)
            if control in ready:
                if control.recv() == b"stop":
                    return
                self._send(self.held)
                self.held.clear()
                control.send(b"done")

    def _serve_caller(self, descriptor: int, poller: Any) -> None:
        caller = self.callers[descriptor]
        requests = caller.requests()
        # An older sidecar closes the connection at a batched request.
        if requests is None or (self._calls != BATCHED and TRANSACT in (one[1] for one in requests)):
            poller.unregister(caller.connection)
            self.callers.pop(descriptor).connection.close()
            return
        for number, code, message in requests:
            if code == TRANSACT:
                self._answer_batched(message, f"call:{descriptor}:{number}")
            else:
                self._answer(list(Kind)[code - 1], message, f"call:{descriptor}:{number}")

    def _answer_batched(self, frame: bytes, caller: str) -> None:
        request = Request.FromString(frame)
        if request.wants_limits:
            self._send([(caller, v1.TransactResponse(limits=self.limits).SerializeToString())])
            return
        self.seen[kind_of(request)].append(frame)
        reply = spell_out(InProcess(self.node), request, 0).SerializeToString()
        self._send_or_fail(kind_of(request), caller, reply)

    def _answer(self, kind: Kind, frame: bytes, caller: str = "") -> None:
        self.seen[kind].append(frame)
        address, reply = self.node.answer(kind, frame)
        assert bool(caller) == (address == ""), "a request has one reply address"
        self._send_or_fail(kind, address or caller, reply)

    def _send_or_fail(self, kind: Kind, address: str, reply: bytes) -> None:
        planned = self._faults[kind]
        self._send(planned.popleft()(address, reply) if planned else [(address, reply)])

    def _send(self, replies: list[tuple[str, bytes]]) -> None:
        for address, reply in replies:
            if address.startswith("call:"):
                _, descriptor, number = address.split(":")
                if caller := self.callers.get(int(descriptor)):
                    caller.answer(int(number), reply)
                continue
            if address not in self._pushes:
                self._pushes[address] = self._context.socket(zmq.PUSH)
                self._pushes[address].connect(address)
            self._pushes[address].send(reply)
