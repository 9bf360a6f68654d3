"""Clients of gRPC that send too much, or read nothing. The sidecar must serve the others."""

from __future__ import annotations

import contextlib
import socket
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import grpc
import pytest

from daemon import Daemon
from grpc_client import Grpc

AFT = "aft.v1.Aft"
#: A client that is not part of the flood gets each reply within this time.
SERVED_WITHIN_S = 3.0

pytestmark = pytest.mark.timed
#: The greeting of an HTTP/2 client, with empty settings.
GREETING = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0])
#: POST /aft.v1.Aft/Limits, with the headers of gRPC.
HEADERS = (
    b"\x83\x86\x04\x12/aft.v1.Aft/Limits\x01\x03aft\x0f\x10\x10application/grpc\x00\x02te\x08trailers"
)


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload


def resets(streams: range) -> bytes:
    """Requests that are cancelled as soon as they are sent."""
    return b"".join(
        frame(1, 4, stream, HEADERS) + frame(3, 0, stream, (8).to_bytes(4, "big")) for stream in streams
    )


@pytest.fixture
def address(start: Callable[..., Daemon]) -> Iterator[str]:
    daemon = start("--storage", "memory", "--grpc", "127.0.0.1:0")
    before = daemon.rss_bytes()
    yield daemon.ready.split("grpc=")[1].split()[0]
    assert daemon.is_alive()
    assert daemon.rss_bytes() - before < 600 << 20


def assert_served(address: str) -> None:
    with Grpc(address) as client:
        for _ in range(20):
            began = time.monotonic()
            client.call(AFT, "Get", keys=["key"])
            assert time.monotonic() - began < SERVED_WITHIN_S


def connect(address: str) -> socket.socket:
    host, port = address.rsplit(":", 1)
    return socket.create_connection((host, int(port)), timeout=10)


def test_cancelled_requests(address: str) -> None:
    """HTTP/2's rapid reset: the server must not do the work of requests that are cancelled at once."""
    with ExitStack() as open_sockets:
        for _ in range(20):
            flood = open_sockets.enter_context(connect(address))
            # The server may close the connection.
            with contextlib.suppress(OSError):
                flood.sendall(GREETING + resets(range(1, 10_001, 2)))
        assert_served(address)


def test_silent_connections(address: str) -> None:
    with ExitStack() as open_sockets:
        for number in range(1_500):
            silent = open_sockets.enter_context(connect(address))
            if number % 2:
                silent.sendall(GREETING)
        assert_served(address)


def test_many_requests_at_once(address: str) -> None:
    with Grpc(address) as busy, ThreadPoolExecutor(64) as threads:
        busy.call(AFT, "Get", keys=["key"])
        flood = [threads.submit(busy.call, AFT, "Get", keys=["key"]) for _ in range(5_000)]
        assert_served(address)
        assert all(len(reply.result().entries) == 1 for reply in flood)


def test_a_reader_that_does_not_read(address: str) -> None:
    with Grpc(address) as client:
        changes = [{"key": f"key/{number:02}", "value": bytes(1 << 20)} for number in range(3)]
        client.call(AFT, "Put", changes=changes)
        slow = [client.stream(AFT, "Scan", prefix="key/", values=True) for _ in range(50)]
        assert_served(address)
        assert sum(len(page.entries) for page in slow[0]) == len(changes)


def test_messages_above_the_limit(address: str) -> None:
    with Grpc(address) as client:
        huge = client.channel.unary_unary(f"/{AFT}/Put")
        for _ in range(3):
            with pytest.raises(grpc.RpcError) as error:
                huge(bytes(130 << 20), timeout=30)
            assert error.value.code() == grpc.StatusCode.RESOURCE_EXHAUSTED
        assert_served(address)
