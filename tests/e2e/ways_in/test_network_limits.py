"""The limits of the network ports hold with 2 GiB of memory, and with a gRPC client's defaults."""

from __future__ import annotations

import resource
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import grpc
import pytest
from aft._wire import v1_pb2 as v1

from daemon import Daemon
from grpc_client import Grpc
from http_api import Http, path_of
from test_grpc_flood import GREETING, connect, frame

AFT, HEALTH = "aft.v1.Aft", "grpc.health.v1.Health"
MIB = 1 << 20
JSON = {"Content-Type": "application/json"}


@pytest.fixture
def daemon(start: Callable[..., Daemon]) -> Iterator[Daemon]:
    daemon = start("--storage=memory", "--http=127.0.0.1:0", "--grpc=127.0.0.1:0")
    resource.prlimit(daemon.process.pid, resource.RLIMIT_DATA, (2 << 30, 2 << 30))
    yield daemon
    assert Http(daemon)("PUT", path_of("afterwards"), b"1").status == 204


@pytest.fixture
def address(daemon: Daemon) -> str:
    return daemon.url("grpc").removeprefix("grpc://")


@pytest.fixture
def client(address: str) -> Iterator[Grpc]:
    with Grpc(address) as client:
        yield client


def field(number: int, data: bytes) -> bytes:
    """A field of protobuf with a length."""
    head, length = bytearray([number << 3 | 2]), len(data)
    while length > 127:
        head.append(length & 127 | 128)
        length >>= 7
    return bytes([*head, length]) + data


def call(stream: int, path: str, message: bytes, *, ends: bool) -> bytes:
    """The frames of a call in HTTP/2."""
    headers = b"\x83\x86\x04" + bytes([len(path)]) + path.encode() + b"\x01\x03aft"
    return frame(1, 4, stream, headers + b"\x0f\x10\x10application/grpc") + frame(
        0, ends, stream, message
    )


def test_empty_fields_are_counted_before_they_are_decoded(daemon: Daemon, client: Grpc) -> None:
    def many(number: int) -> bytes:
        return field(number, b"") * (20 * MIB)

    nested = [many(3), many(11), field(3, field(3, many(1))), field(3, field(1, many(1)))]
    for method, message in [
        *((f"{AFT}/{name}", many(2)) for name in ("Put", "Get", "Start")),
        (f"{AFT}/Commit", many(3)),
        ("Aft/Write", many(2)),
        *((f"{AFT}/Transact", message) for message in nested),
    ]:
        with pytest.raises(grpc.RpcError) as refused:
            client.channel.unary_unary(f"/{method}")(message, timeout=60)
        assert "keys-max" in refused.value.details(), method
    protobuf = {"Content-Type": "application/x-protobuf"}
    assert Http(daemon)("POST", "/v1/transact", nested[0], protobuf).status == 413


def test_lists_in_json_are_counted_while_they_are_decoded(daemon: Daemon) -> None:
    running = Http(daemon).begin()
    for path, before, item, after in [
        ("/v1/read", '{"keys":[', '""', "]}"),
        ("/v1/write", '{"changes":[', '{"key":"","value":null}', "]}"),
        ("/v1/transactions", '{"after":[', '""', "]}"),
        (f"{running}/commit", '{"nodes":[', '""', "]}"),
        ("/v1/transact", '{"steps":[', '{"scan":{}}', "]}"),
        ("/v1/transact", '{"steps":[{"put":{"changes":[', '{"key":""}', "]}}]}"),
        ("/v1/transact", '{"steps":[{"check":{"key":"a","one_of":{"versions":[', "1", "]}}}]}"),
    ]:
        body = before + f"{item}," * (40 * MIB // len(item)) + item + after
        assert Http(daemon)("POST", path, body, JSON).json["reason"] == "too_many_keys", path


def test_an_error_does_not_quote_a_long_string(daemon: Daemon) -> None:
    long = b'"' + b"\x7f" * (127 * MIB) + b'"'
    for body in (b'{"reserved":%s}', b'{"steps":[{"put":{"changes":[{"text":"","key":""},%s]}}]}'):
        refused = Http(daemon)("POST", "/v1/transact", body % long, JSON)
        assert (refused.code, len(refused.body) < 2_000) == ("INVALID", True)
    long_value = {"steps": [{"put": {"changes": [{"json": {"a": [",", '"' * MIB]}, "key": "a"}]}}]}
    assert Http(daemon)("POST", "/v1/transact", long_value).status == 200


def test_unfinished_requests_end_before_the_memory_does(daemon: Daemon) -> None:
    head = b"POST /v1/write HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n" % (128 * MIB)
    unfinished = head + bytes(100 * MIB)
    with ExitStack() as senders:
        for _ in range(22):
            senders.enter_context(connect(daemon.url("http").removeprefix("http://"))).sendall(
                unfinished
            )
    daemon.wait_for_log("network.memory_full")


def test_the_largest_requests_work(daemon: Daemon) -> None:
    call = Http(daemon)
    limits = call("GET", "/v1/limits").json
    value = bytes(limits["value_bytes_max"])
    assert call("PUT", path_of("a"), value).status == 204
    assert call("GET", path_of("a")).body == value
    keys = [str(number) for number in range(limits["keys_max"])]
    assert (
        call("POST", "/v1/write", {"changes": [{"key": key, "value": ""} for key in keys]}).status == 204
    )
    assert len(call("POST", "/v1/read", {"keys": keys}).json["values"]) == len(keys)
    assert call("POST", "/v1/read", {"keys": [*keys, "a"]}).json["reason"] == "too_many_keys"
    assert (
        call("POST", "/v1/read", b"{" + b" " * (limits["message_bytes_max"] - 2) + b"}", JSON).status
        == 400
    )
    for path, limit in [(path_of("a"), "value_bytes_max"), ("/v1/read", "message_bytes_max")]:
        announced = {"Content-Length": str(limits[limit] + 1)}
        assert Http(daemon)("POST" if "read" in path else "PUT", path, None, announced).status == 413


def test_an_announced_message_takes_no_memory(address: str, client: Grpc) -> None:
    beginning = b"\0" + (127 * MIB).to_bytes(4, "big")
    with connect(address) as waiting:
        calls = (call(stream, f"/{AFT}/Put", beginning, ends=False) for stream in range(1, 201, 2))
        waiting.sendall(GREETING + b"".join(calls) + call(201, f"/{HEALTH}/Check", bytes(5), ends=True))
        received = b""
        while frame(0, 0, 201, b"\0\0\0\0\2\x08\x01") not in received:
            part = waiting.recv(65_536)
            assert part, "the connection has ended"
            received += part
        client.call(AFT, "Get", keys=["a"])


def test_responses_wait_for_memory_or_are_refused(daemon: Daemon) -> None:
    assert Http(daemon)("PUT", path_of("a"), bytes(MIB)).status == 204
    assert Http(daemon)("POST", "/v1/read", {"keys": ["a"] * 4_000}).json["reason"] == "reply_too_large"
    request = v1.TransactRequest(steps=[{"get": {"keys": ["a"] * 200}}]).SerializeToString()

    def ask() -> Http:
        asking = Http(daemon)
        asking.connection.request(
            "POST", "/v1/transact", request, {"Content-Type": "application/x-protobuf"}
        )
        return asking

    def status(asking: Http) -> int:
        response = asking.connection.getresponse()
        while response.read(MIB):
            pass
        return response.status

    # No client reads until all have asked. All responses together would have 4 GiB.
    with ThreadPoolExecutor(20) as threads:
        statuses = list(threads.map(status, [ask() for _ in range(20)]))
    assert set(statuses) <= {200, 429}
    assert statuses.count(200) >= 2


def test_a_scan_of_any_size_fits_the_defaults_of_a_client(address: str, client: Grpc) -> None:
    for part in range(540):
        size, count = (5_000, 1_000) if part == 0 else (MIB // 4, 4)
        changes = [{"key": f"{part:03}/{number}", "value": bytes(size)} for number in range(count)]
        client.call(AFT, "Put", changes=changes)
    with Grpc(address) as other:
        watch = other.stream(HEALTH, "Watch")
        next(watch)
        assert (
            sum(len(page.entries) for page in client.stream(AFT, "Scan", values=True)) == 1_000 + 539 * 4
        )
        assert watch.is_active()


def test_an_error_about_a_long_key_fits_the_defaults_of_a_client(client: Grpc) -> None:
    key, code = "𝄞" * 8_000, grpc.StatusCode
    exists = {"check": {"key": key, "one_of": {"any": True}}}
    original = client.call("Aft", "StartTransaction").id
    for service, method, fields, expected in [
        (AFT, "Transact", {"steps": [exists]}, code.FAILED_PRECONDITION),
        (AFT, "Put", {"changes": [{"key": key, "deletes": True, "ttl_ms": 1}]}, code.INVALID_ARGUMENT),
        (AFT, "Get", {"keys": [key * 2]}, code.INVALID_ARGUMENT),
        (AFT, "Get", {"keys": ["a"], "attempt": f"a.0@{key}"}, code.FAILED_PRECONDITION),
        (AFT, "Transact", {"attempt": f"a.0@{key}"}, code.FAILED_PRECONDITION),
        ("Aft", "Read", {"tid": original, "pairs": [{"key": key}]}, code.NOT_FOUND),
    ]:
        with pytest.raises(grpc.RpcError) as refused:
            client.call(service, method, **fields)
        assert refused.value.code() == expected, method
        sizes = [len(value) * 4 // 3 for _, value in refused.value.trailing_metadata()]
        assert sum(sizes) + 3 * len(refused.value.details().encode()) < 7_500, method


def test_health_watches_lock_nobody_out(daemon: Daemon, address: str, client: Grpc) -> None:
    watch = GREETING + call(1, f"/{HEALTH}/Watch", bytes(5), ends=True)
    with ExitStack() as watchers:
        for _ in range(1_100):
            watcher: socket.socket = watchers.enter_context(connect(address))
            watcher.sendall(watch)
            assert watcher.recv(1)
        assert Http(daemon)("PUT", path_of("a"), b"1").status == 204
    watches = []
    for _ in range(16):
        watches.append(client.stream(HEALTH, "Watch"))
        next(watches[-1])
    with pytest.raises(grpc.RpcError, match="16 health checks"):
        next(client.stream(HEALTH, "Watch"))
