"""Puts load on a sidecar or on the echo from Python. `aft bench ipc --python` starts this program.

The program prints "ready", waits for a line, and then prints one line of JSON for each --ipc-dir.
The program encodes the messages itself, so that it measures no protobuf library.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

import zmq

KINDS = ["start", "get", "put", "continue", "commit", "abort"]
ANSWER_MAX_MS = 10_000
TURN_NS = 100_000_000
REQUESTS_PER_ABORTED = 8
#: The echo answers each request with this id.
REQUEST_ID = b"1"
COMMITTED, ABORTED = 1, 2


def varint(number: int) -> bytes:
    """Encode a number as protobuf does."""
    out = bytearray()
    while number > 0x7F:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    out.append(number)
    return bytes(out)


def nested(field: int, data: bytes) -> bytes:
    """Encode a field with a length."""
    return varint(field << 3 | 2) + varint(len(data)) + data


def read_varint(data: bytes, at: int) -> tuple[int, int]:
    """Return the number at a position, and the position after the number."""
    number = shift = 0
    while True:
        byte = data[at]
        at += 1
        number |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            return number, at


def fields(data: bytes) -> Iterator[tuple[int, Any]]:
    """The fields of a message: numbers as int, everything else as bytes."""
    at = 0
    value: int | bytes
    while at < len(data):
        tag, at = read_varint(data, at)
        if tag & 7 == 0:
            value, at = read_varint(data, at)
        elif tag & 7 == 2:
            length, at = read_varint(data, at)
            value, at = data[at : at + length], at + length
        else:
            raise ValueError(f"a field of wire type {tag & 7}")
        yield tag >> 3, value


class RefusedError(Exception):
    """The transaction cannot go on."""


class Session:
    """The sockets to one server, and the times of their requests."""

    def __init__(self, options: argparse.Namespace, ipc_dir: str) -> None:
        self.options = options
        self.answers_at = f"ipc://{ipc_dir}/b-{options.name}".encode()
        context: zmq.SyncContext = zmq.Context.instance()
        self.answers = context.socket(zmq.PULL)
        self.answers.setsockopt(zmq.LINGER, 0)
        self.answers.setsockopt(zmq.RCVTIMEO, ANSWER_MAX_MS)
        self.answers.bind(self.answers_at.decode())
        self.targets = {kind: self.connect(context, f"ipc://{ipc_dir}/{kind}") for kind in KINDS}
        self.value = nested(2, bytes([7]) * options.value_bytes)
        self.payload = varint(1 << 3) + varint(1_790_000_000_000_000_000) + self.value
        self.random = random.Random(os.getpid())
        self.requests = self.failed = self.transactions = 0
        self.seconds = 0.0
        self.times: dict[str, dict[int, int]] = {}
        self.counts = False

    @staticmethod
    def connect(context: zmq.SyncContext, endpoint: str) -> zmq.SyncSocket:
        socket = context.socket(zmq.PUSH)
        socket.setsockopt(zmq.LINGER, 0)
        socket.setsockopt(zmq.SNDTIMEO, ANSWER_MAX_MS)
        socket.connect(endpoint)
        return socket

    def call(self, operation: str, kind: str, request: bytes) -> bytes:
        self.requests += 1
        socket = self.targets[kind]
        began = time.perf_counter_ns()
        socket.send(request)
        answer = self.answers.recv()
        self.record(operation, time.perf_counter_ns() - began)
        return answer

    def record(self, operation: str, nanos: int) -> None:
        if self.counts:
            # Three digits are enough, and keep the output short.
            step = 10 ** max(0, len(str(nanos)) - 3)
            nanos = nanos // step * step
            seen = self.times.setdefault(operation, {})
            seen[nanos] = seen.get(nanos, 0) + 1

    def tag(self, operation: str, kind: str, request: bytes, hoped: int) -> bytes:
        tag = dict(fields(self.call(operation, kind, request)))
        if tag.get(2, 0) != hoped or not tag.get(1):
            raise RefusedError(tag.get(17, b""))
        return bytes(tag[1])

    def start(self, operation: str) -> bytes:
        return self.tag(operation, "start", self.answers_at, 0)

    def commit(self, txn: bytes) -> None:
        self.tag("commit", "commit", nested(1, txn) + nested(2, self.answers_at), COMMITTED)

    def abort(self, txn: bytes) -> None:
        self.tag("abort", "abort", txn + b"~" + self.answers_at, ABORTED)

    def keys(self, operation: str, kind: str, txn: bytes, tuples: list[bytes]) -> list[dict[int, Any]]:
        parts = [varint(1 << 3), varint(KINDS.index(kind))]
        parts += [nested(2, one) for one in tuples]
        parts += [nested(2, nested(1, b"TRANSACTION_ID") + nested(4, txn))]
        parts += [nested(3, self.answers_at), nested(4, REQUEST_ID)]
        response_id, error, answered = b"", 0, []
        for field, value in fields(self.call(operation, kind, b"".join(parts))):
            if field == 3:
                response_id = value
            elif field == 4:
                error = value
            elif field == 2:
                answered.append(dict(fields(value)))
        if response_id != REQUEST_ID:
            sys.exit(f"an answer has the unknown id {response_id!r}")
        if error or any(one.get(3, 0) for one in answered):
            raise RefusedError(error)
        return answered

    def key(self) -> bytes:
        return nested(1, b"bench-%08d" % self.random.randrange(self.options.keys))

    def get(self, operation: str, txn: bytes) -> None:
        (answer,) = self.keys(operation, "get", txn, [self.key()])
        if not answer[4].endswith(self.value):
            sys.exit("a value of the wrong size")

    def put(self, operation: str, txn: bytes) -> None:
        lww = varint(2 << 3) + varint(1)
        self.keys(operation, "put", txn, [self.key() + lww + nested(4, self.payload)])

    def aborted(self) -> None:
        txn = self.start("start")
        for _ in range(REQUESTS_PER_ABORTED):
            self.get("get", txn)
        for _ in range(REQUESTS_PER_ABORTED):
            self.put("put", txn)
        self.abort(txn)

    def whole(self) -> None:
        began = time.perf_counter_ns()
        txn = self.start("start in txn")
        self.get("get in txn", txn)
        self.get("get in txn", txn)
        self.put("put in txn", txn)
        self.commit(txn)
        self.record("transaction", time.perf_counter_ns() - began)


def repeat(
    sessions: list[Session], seconds: float, counts: bool, once: Callable[[Session], None]
) -> None:
    """Does something again and again, in turns; all clients change at the same moments."""
    for session in sessions:
        session.counts = counts
        session.transactions = 0
        session.seconds = 0.0
    until = time.perf_counter() + seconds * len(sessions)
    while (began := time.perf_counter()) < until:
        session = sessions[time.time_ns() // TURN_NS % len(sessions)]
        try:
            once(session)
            session.transactions += 1
        except RefusedError:
            session.failed += 1
        session.seconds += time.perf_counter() - began


def main() -> None:
    """Measure the servers in turns."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ipc-dir", required=True, action="append")
    parser.add_argument("--name", required=True)
    parser.add_argument("--plan", choices=["mix"], default="mix")
    parser.add_argument("--threads", type=int, choices=[1], default=1)
    parser.add_argument("--seconds", type=float, default=1.0)
    parser.add_argument("--warmup-seconds", type=float, default=0.2)
    parser.add_argument("--writes", type=int, choices=[1], default=1)
    parser.add_argument("--value-bytes", type=int, default=4096)
    parser.add_argument("--keys", type=int, default=1000)
    options = parser.parse_args()
    sessions = [Session(options, ipc_dir) for ipc_dir in options.ipc_dir]
    print("ready", flush=True)
    if not sys.stdin.readline():
        return
    for seconds, counts in [(options.warmup_seconds / 2, False), (options.seconds / 2, True)]:
        repeat(sessions, seconds, counts, Session.aborted)
        repeat(sessions, seconds, counts, Session.whole)
    for session in sessions:
        measured = {
            "seconds": session.seconds,
            "transactions": session.transactions,
            "failed": session.failed,
            "requests": session.requests,
            "times": {name: sorted(seen.items()) for name, seen in session.times.items()},
        }
        print(json.dumps(measured), flush=True)


if __name__ == "__main__":
    main()
