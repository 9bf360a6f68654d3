"""A store that speaks Anna's protocol, and a client that reads the store as Cloudburst's programs do.

`AFT_TEST_ANNA=HOST[:PORT]` names the routing tier of another Anna to use instead of this project's
server. `AFT_TEST_IP` is then this machine's address as that Anna sees it.
"""

from __future__ import annotations

import itertools
import json
import os
import re
import signal
import subprocess
import time
import urllib.request
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import pytest
import zmq
from aft._wire import aft_pb2 as aft
from aft._wire import anna_pb2 as anna
from google.protobuf.message import DecodeError

from daemon import BINARY
from wire import NoAnswer, lww

EXTERNAL = os.environ.get("AFT_TEST_ANNA")
IP = os.environ.get("AFT_TEST_IP", "127.0.0.1")
#: Number of storage threads of one server.
THREADS = 3
#: The end of a value that is published as bytes: see docs/formats.md.
MARK_PREFIX, MARK_BYTES = b"\xfa\x7f\x0caft1", 15
_numbers = itertools.count()
ours = pytest.mark.skipif(
    bool(EXTERNAL), reason="needs a store that can be stopped and told to misbehave"
)


class Server:
    """`aft anna-server`, or the Anna that the environment names."""

    def __init__(
        self,
        data: Path | None = None,
        on: Sequence[str] = (),
        ip: str = IP,
        offset: str = "free",
        more: Sequence[str] = (),
        routing_threads: int = 2,
    ) -> None:
        self.on = on
        self.options = ["--threads", str(THREADS), "--routing-threads", str(routing_threads)]
        self.options += ["--admin", "127.0.0.1:0"]
        self.options += [] if EXTERNAL else ["--ip", ip]
        if data:
            self.options += ["--data-dir", str(data)]
        self.options += more
        self.offset = offset
        self.process: subprocess.Popen[str] | None = None
        if EXTERNAL:
            self.routing = EXTERNAL
        else:
            self.start()

    def start(self) -> None:
        """Start the server. If it ran before, it uses the same ports again."""
        command = [*self.on, BINARY, "anna-server", "--port-offset", self.offset, *self.options]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        assert self.process.stdout
        ready = self.process.stdout.readline()
        found = re.search(r"routing=tcp://([^,\s]+).* port-offset=(\d+) .*admin=(\S+)", ready)
        assert found, ready
        self.routing, self.offset, self.admin = found[1], found[2], found[3]

    def post(self, path: str, **what: Any) -> None:
        request = urllib.request.Request(
            f"http://{self.admin}{path}",
            data=json.dumps(what).encode(),
            headers={"content-type": "application/json"},
        )
        with urllib.request.urlopen(request, timeout=10):
            pass

    def status(self) -> dict[str, Any]:
        with urllib.request.urlopen(f"http://{self.admin}/status", timeout=10) as answer:
            return dict(json.loads(answer.read()))

    def count(self, *counters: str) -> int:
        """Return the sum of these counters since the server's start."""
        counted = self.status()["counters"]
        return sum(int(counted[name]) for name in counters)

    def live_objects(self) -> int:
        """Return the number of keys that have a value."""
        status = self.status()
        return int(status["keys"]) - int(status["keys_deleted"])

    def requests(self) -> int:
        return self.count("key_requests", "address_requests")

    def misbehave(self, **how: Any) -> None:
        self.post("/misbehave", **how)

    def kill(self) -> None:
        if self.process:
            self.process.send_signal(signal.SIGKILL)
            self.process.wait()
            if self.process.stdout:
                self.process.stdout.close()
            self.process = None


class Reader:
    """Reads and writes single keys directly in the store."""

    def __init__(self, routing: str, ip: str = IP) -> None:
        self.routing = f"tcp://{routing if ':' in routing else routing + ':6450'}"
        self.context = zmq.Context()
        self.inbox = self.context.socket(zmq.PULL)
        port = self.inbox.bind_to_random_port(f"tcp://{ip}")
        self.address = f"tcp://{ip}:{port}"
        self.sockets: dict[str, zmq.Socket[bytes]] = {}

    def __enter__(self) -> Reader:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self.context.destroy(linger=0)

    def send(self, endpoint: str, message: bytes) -> None:
        if endpoint not in self.sockets:
            self.sockets[endpoint] = self.context.socket(zmq.PUSH)
            self.sockets[endpoint].connect(endpoint)
        self.sockets[endpoint].send(message)

    def receive(self, deadline: float) -> bytes:
        if not self.inbox.poll(max(0, int((deadline - time.monotonic()) * 1000))):
            raise NoAnswer("the store")
        return self.inbox.recv()

    def thread_of(self, key: str) -> str:
        """The endpoint of a storage thread that holds a key."""
        return self.threads_of(key)[0]

    def threads_of(self, key: str) -> Sequence[str]:
        """The endpoints of all storage threads that hold a key."""
        deadline = time.monotonic() + 10
        name = f"a{next(_numbers)}"
        request = anna.KeyAddressRequest(response_address=self.address, request_id=name, keys=[key])
        self.send(self.routing, request.SerializeToString())
        found = anna.KeyAddressResponse()
        while found.response_id != name:
            found = anna.KeyAddressResponse.FromString(self.receive(deadline))
        return list(found.addresses[0].ips)

    def ask(self, request: anna.KeyRequest) -> anna.KeyTuple:
        """The answer for the one key of a request, from the thread that holds the key."""
        deadline = time.monotonic() + 10
        while True:
            endpoint = self.thread_of(request.tuples[0].key)
            request.response_address, request.request_id = self.address, f"k{next(_numbers)}"
            self.send(endpoint, request.SerializeToString())
            answer = anna.KeyResponse()
            while answer.response_id != request.request_id:
                answer = anna.KeyResponse.FromString(self.receive(deadline))
            if answer.tuples[0].error != anna.WRONG_THREAD:
                return answer.tuples[0]

    def get(self, key: str) -> anna.KeyTuple:
        return self.ask(anna.KeyRequest(type=anna.GET, tuples=[anna.KeyTuple(key=key)]))

    def lww(self, key: str) -> anna.LWWValue | None:
        found = self.get(key)
        if found.error:
            return None
        assert found.lattice_type == anna.LWW
        return anna.LWWValue.FromString(found.payload)

    def pair(self, key: str) -> aft.KeyValuePair | None:
        """The value that a sidecar published for a key as a pair. Checks the other fields, too."""
        stored = self.lww(key)
        if stored is None:
            return None
        try:
            pair = aft.KeyValuePair.FromString(stored.value)
        except DecodeError:
            return None
        assert (pair.key, pair.timestamp) == (key, stored.timestamp)
        assert pair.tid
        assert pair.mark
        return pair

    def published(self, key: str) -> bytes | None:
        """The value that a sidecar published for a key as bytes, without the mark."""
        stored = self.lww(key)
        has_mark = stored and stored.value[-MARK_BYTES:].startswith(MARK_PREFIX)
        return stored.value[:-MARK_BYTES] if stored and has_mark else None

    def until_published(self, values: Mapping[str, bytes], seconds: float = 10) -> None:
        """Wait until exactly these values are published as plain values."""
        deadline = time.monotonic() + seconds
        missing = dict(values)
        while missing := {k: v for k, v in missing.items() if self.published(k) != v}:
            assert time.monotonic() < deadline, f"not there: {[key[:200] for key in missing]}"

    def elements(self, key: str) -> set[bytes]:
        """The elements of a set."""
        found = self.get(key)
        if found.error:
            return set()
        assert found.lattice_type in (anna.SET, anna.ORDERED_SET)
        return set(anna.SetValue.FromString(found.payload).values)

    def put(self, key: str, kind: anna.LatticeType, payload: bytes) -> None:
        stored = anna.KeyTuple(key=key, lattice_type=kind, payload=payload)
        answer = self.ask(anna.KeyRequest(type=anna.PUT, tuples=[stored]))
        assert (answer.error, answer.lattice_type) == (anna.NO_ERROR, kind), "not stored"

    def put_lww(self, key: str, timestamp: int, value: bytes) -> None:
        self.put(key, anna.LWW, lww(value, timestamp))

    def put_object(self, key: str, value: bytes) -> None:
        """Write as Cloudburst's `put_object` does, with a timestamp in tenths of seconds."""
        self.put_lww(key, int(time.time() * 10), value)


class ReaderAt(Reader):
    """Reads and writes on one server of several that keep the same keys."""

    def __init__(self, server: Server) -> None:
        super().__init__(server.routing)
        # The ports after these may belong to another server.
        first = 6200 + int(server.offset)
        host = server.routing.rpartition(":")[0]
        self.threads = {f"tcp://{host}:{port}" for port in range(first, first + THREADS)}

    def thread_of(self, key: str) -> str:
        return next(at for at in self.threads_of(key) if at in self.threads)


def storage(server: Server, *more: str) -> Sequence[str]:
    """The options of a sidecar on this store, which has no isolation levels unless `more` asks."""
    where = ("--storage", "anna", "--anna-routing", server.routing, "--ip", IP)
    return (*where, *choices(*more), *more)


def choices(*given: str) -> list[str]:
    """What a sidecar's options must add to these, so that it runs without coordination on any Anna."""
    named = {word.partition("=")[0] for word in given}
    chosen = [] if "--anna-isolation" in named else ["--anna-isolation=false"]
    if EXTERNAL and "--anna-durability" not in named:
        # That Anna may have only one replica.
        chosen.append("--anna-durability=living")
    return chosen


def cpu_seconds(pid: int) -> float:
    """Processor time that a process has used so far, in seconds."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
