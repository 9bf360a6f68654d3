"""A sidecar whose every reply the test gives, and the process of an executor that talks to it."""

import contextlib
import json
import os
import pickle
import socket
import struct
import subprocess
import sys
import time
from pathlib import Path

import pytest
import zmq

from aft_cloudburst._runner.messages import ExecutorReply, ExecutorRequest, Value

PATIENCE_S = 30
#: The Python and the transport of each executor. Python 3.6 is added where a machine has it.
SETUPS = {
    transport + suffix: (python, transport)
    for suffix, python in (("", sys.executable), ("-3.6", os.environ.get("AFT_TEST_PYTHON36")))
    for transport in ("call", "zeromq")
    if python
}
CALL = {name: setup for name, setup in SETUPS.items() if "call" in setup}
CONFIGURATION = {
    "ip": "127.0.0.7",
    "executor": {"thread_id": 3, "scheduler_ips": ["localhost", "127.0.0.2:5015", "127.0.0.1"]},
}


def encoded(value):
    """The fields of a `Value`, as Cloudburst's client sets them."""
    if isinstance(value, str):
        return {"body": value.encode(), "encoding": 2}
    return {"body": value if isinstance(value, bytes) else pickle.dumps(value, 4)}


def stored(value):
    return Value(**encoded(value)).SerializeToString()


def decoded(value):
    return value.body.decode() if value.encoding == 2 else pickle.loads(value.body)


def on(setups):
    return pytest.mark.parametrize("setup", setups.values(), ids=setups)


def until(condition):
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.005)


def changes_of(message):
    return {
        change.key: "deleted" if change.deletes else decoded(Value.FromString(change.value))
        for change in message.changes
    }


def merges_of(message):
    return {
        merge.key: {decoded(Value.FromString(member)) for member in merge.members}
        for merge in message.merges
    }


def is_running(pid):
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    return False


class CallSocket:
    def __init__(self, directory):
        self.path = directory / "call"
        self.listener = socket.socket(socket.AF_UNIX)
        self.listener.bind(str(self.path))
        self.listener.listen()
        self.listener.settimeout(PATIENCE_S)
        self.connections = []

    def accept(self):
        connection = self.listener.accept()[0]
        connection.settimeout(PATIENCE_S)
        self.connections.append(connection)
        return CallRoute(connection)

    def close(self):
        self.listener.close()
        self.path.unlink()
        for connection in self.connections:
            connection.close()


class CallRoute:
    def __init__(self, connection):
        self.connection = connection

    def receive(self):
        length, number, kind = struct.unpack(">IIB", self.read(9))
        assert kind == 9
        return number, self.read(length - 5)

    def read(self, size):
        data = bytearray()
        while len(data) < size:
            part = self.connection.recv(size - len(data))
            assert part, "the executor has closed the connection"
            data += part
        return bytes(data)

    def frame(self, number, message):
        return struct.pack(">II", 4 + len(message), number) + message

    def send(self, number, message):
        self.connection.sendall(self.frame(number, message))

    def sees_executor(self):
        return self.connection.recv(1) != b""


class ZeromqSocket:
    def __init__(self, directory):
        self.context = zmq.Context()
        self.requests = self.context.socket(zmq.PULL)
        self.requests.rcvtimeo = 1000 * PATIENCE_S
        self.requests.bind(f"ipc://{directory}/next")
        #: The requests that no route has taken, by their reply addresses in the order of arrival.
        self.inboxes = {}
        self.routes = []

    def sort_one(self):
        frame = self.requests.recv()
        number, length = struct.unpack_from(">IB", frame)
        address = frame[5 : 5 + length].decode()
        self.inboxes.setdefault(address, []).append((number, frame[5 + length :]))

    def accept(self):
        until(lambda: len(self.inboxes) > len(self.routes) or self.sort_one())
        self.routes.append(ZeromqRoute(self, list(self.inboxes)[len(self.routes)]))
        return self.routes[-1]

    def close(self):
        self.context.destroy(linger=0)


class ZeromqRoute:
    def __init__(self, owner, address):
        self.owner, self.address = owner, address
        self.replies = owner.context.socket(zmq.PUSH)
        self.replies.connect(address)

    def receive(self):
        inbox = self.owner.inboxes[self.address]
        deadline = time.monotonic() + PATIENCE_S
        while not inbox:
            assert time.monotonic() < deadline
            self.owner.sort_one()
        return inbox.pop(0)

    def send(self, number, message):
        self.replies.send(struct.pack(">I", number) + message)

    def sees_executor(self):
        with socket.socket(socket.AF_UNIX) as probe:
            return probe.connect_ex(self.address.removeprefix("ipc://")) == 0


class Peer:
    """One sender: the main process, a worker, a forked child, or a thread with a connection."""

    def __init__(self, sidecar):
        self.socket = sidecar
        self.route = self.number = self.request = None
        self.task = 100

    def receive(self, with_repetitions=False):
        """Waits for the next request. On a busy machine, any request may be repeated."""
        self.route = self.route or self.socket.accept()
        while True:
            number, message = self.route.receive()
            if with_repetitions or number != self.number:
                self.number, self.request = number, ExecutorRequest.FromString(message)
                return self.request

    def reply(self, **fields):
        self.route.send(self.number, ExecutorReply(**fields).SerializeToString())

    def answer(self, **fields):
        """Replies, and gives the request that follows."""
        self.reply(**fields)
        return self.receive()

    def new_task(self, function, /, *arguments, **fields):
        self.task += 1
        return {
            "number": self.task,
            "function": function.__name__,
            "code_id": function.__name__.encode(),
            "code": stored(function),
            "arguments": list(map(encoded, arguments)),
            "is_last": True,
            **fields,
        }

    def start(self, function, /, *arguments, **fields):
        """Sends a task, and gives the request that follows."""
        return self.answer(task=self.new_task(function, *arguments, **fields))

    def give(self, **entries):
        """Answers an Access with these stored bytes."""
        keys = self.request.access.keys
        return self.answer(read={"entries": [{"key": key, "value": entries.get(key)} for key in keys]})

    @property
    def report(self):
        assert self.request.next.last_task == self.task
        assert self.request.next.HasField("report")
        return self.request.next.report

    @property
    def result(self):
        assert self.report.HasField("returned"), self.report
        (value,) = self.report.returned.values
        return decoded(value)

    @property
    def has_no_report(self):
        return self.request.next.last_task == self.task and not self.request.next.HasField("report")


class Scene(Peer):
    """The main process of an executor, and its sidecar."""

    def __init__(self, python, transport, directory, *options, variables=(), **configuration):
        super().__init__(None)
        self.python, self.transport, self.directory = python, transport, directory
        file = directory / "conf.yml"
        file.write_text(json.dumps({**CONFIGURATION, **configuration}))
        self.log = directory / "stderr"
        self.temporary = directory / "temporary"
        self.temporary.mkdir(exist_ok=True)
        options = [file, "--ipc-dir", directory, "--transport", transport, *options]
        # The executor finds the package, the functions, and modules that it must not import.
        path = os.pathsep.join([str(directory), str(Path(__file__).parents[1])])
        self.environment = {**os.environ, "PYTHONPATH": path, "TMPDIR": str(self.temporary)}
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                [python, "-m", "aft_cloudburst", "executor", *options],
                env={**self.environment, **dict(variables)},
                cwd=directory,
                stderr=log,
            )

    def start_sidecar(self):
        if self.socket is not None:
            self.socket.close()
        self.socket = (CallSocket if self.transport == "call" else ZeromqSocket)(self.directory)
        self.route = None

    def connect(self):
        """Starts the sidecar, and waits for the first request."""
        self.start_sidecar()
        self.receive()
        return self

    def newcomer(self):
        """Waits for the first request of a further sender."""
        peer = Peer(self.socket)
        peer.receive()
        return peer

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        if self.socket is not None:
            self.socket.close()
