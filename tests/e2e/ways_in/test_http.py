"""The HTTP port: values, conditions, transactions, and requests that are wrong."""

from __future__ import annotations

import socket
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any
from urllib.parse import quote

import aft
import pytest
from aft._protocol.arguments import PREFIXES
from openapi_spec_validator import validate

from daemon import Daemon, until
from http_api import Http, in_base64, path_of, port_of

PORT = ("--http", "127.0.0.1:0")
KEYS = ["a", "a/b//c/", "/", "..", "../a", "a/./b", ".", "a\0b", "é/日本", "a b+c%2F?d#e&f=g", "%", '"']


@pytest.fixture
def daemon(start: Callable[..., Daemon]) -> Daemon:
    return start(*PORT)


@pytest.fixture
def call(daemon: Daemon) -> Http:
    return Http(daemon)


def test_only_the_prefixes_of_the_clients_are_reserved(call):
    keys = ["_aft.mine", "_aft.types", "_aft.zebra/1", "apple"]
    for key in keys:
        assert call("PUT", path_of(key), b"1", {"Content-Type": "image/png"}).status == 204
    for prefix in PREFIXES:
        assert call("GET", path_of(f"{prefix}a")).status == 400
    listed, page = [], call("GET", "/v1/keys?limit=1").json
    while page.get("next"):
        listed += page["keys"]
        page = call("GET", f"/v1/keys?limit=1&start_after={quote(page['next'])}").json
    assert [found["key"] for found in listed + page["keys"]] == keys


def test_every_key_has_its_own_value(daemon: Daemon, call: Http) -> None:
    values = {key: bytes(range(256)) + key.encode() for key in KEYS}
    for key, value in values.items():
        written = call("PUT", path_of(key), value, {"Content-Type": f"image/{KEYS.index(key)}"})
        assert written.status == 204, written
        assert call("GET", path_of(key)).headers["etag"] == written.headers["etag"]
    with aft.Client(daemon.ipc) as client:
        assert dict(client.scan("", values=True)) == values, "other clients read the same bytes"
    assert [found["key"] for found in call("GET", "/v1/keys").json["keys"]] == sorted(KEYS)
    for key, value in values.items():
        found = call("GET", path_of(key))
        assert (found.status, found.body) == (200, value), key
        assert found.headers["content-type"] == f"image/{KEYS.index(key)}"
        assert call("DELETE", path_of(key)).status == 204
        assert call("GET", path_of(key)).code == "KEY_NOT_FOUND"


def test_a_type_beyond_ascii_comes_back(call: Http) -> None:
    # Python sends and reads the bytes of a header as Latin-1.
    kind = 'text/plain; name="café"'.encode().decode("latin-1")
    assert call("PUT", path_of("a"), b"1", {"Content-Type": kind}).status == 204
    assert call("GET", path_of("a")).headers["content-type"] == kind


def test_a_value_of_another_client_has_no_old_type(daemon: Daemon, call: Http) -> None:
    call("PUT", path_of("a"), b"<p>", {"Content-Type": "text/html"})
    with aft.Client(daemon.ipc) as client:
        client.put("a", b"GIF89a")
    found = call("GET", path_of("a"))
    assert (found.body, found.headers["content-type"]) == (b"GIF89a", "application/octet-stream")


def test_a_value_can_expire(call: Http) -> None:
    call("PUT", path_of("a"), b"1", {"Aft-TTL": "0.2", "Content-Type": "text/plain"})
    call("PUT", path_of("b"), b"1", {"Aft-TTL": "600"})
    until(lambda: call("GET", path_of("a")).status == 404)
    assert call("GET", path_of("b")).status == 200


def test_conditions_compare_versions(call: Http) -> None:
    new = {"If-None-Match": "*"}
    first = call("PUT", path_of("a"), b"1", new)
    assert first.status == 204
    assert call("PUT", path_of("a"), b"2", new).code == "PRECONDITION_FAILED"
    etag = first.headers["etag"]
    unchanged = call("GET", path_of("a"), headers={"If-None-Match": etag})
    assert (unchanged.status, unchanged.body) == (304, b"")
    assert call("PUT", path_of("a"), b"2", {"If-Match": etag}).status == 204
    assert call("PUT", path_of("a"), b"3", {"If-Match": etag}).status == 412
    assert call("DELETE", path_of("a"), headers={"If-Match": etag}).status == 412
    assert call("GET", path_of("a"), headers={"If-Match": etag}).status == 412
    assert call("GET", path_of("a")).body == b"2"
    assert call("DELETE", path_of("a"), headers={"If-Match": "*"}).status == 204
    assert call("PUT", path_of("a"), b"3", {"If-Match": "*"}).status == 412


def test_conditional_writes_lose_no_update(daemon: Daemon) -> None:
    def count(_: int) -> int:
        call, refused = Http(daemon), 0
        for _ in range(20):
            while True:
                found = call("GET", path_of("count"))
                condition = (
                    {"If-Match": found.headers["etag"]}
                    if found.status == 200
                    else {"If-None-Match": "*"}
                )
                number = int(found.body) if found.status == 200 else 0
                written = call("PUT", path_of("count"), b"%d" % (number + 1), condition)
                if written.status == 204:
                    break
                assert written.code == "PRECONDITION_FAILED"
                refused += 1
        return refused

    with ThreadPoolExecutor(8) as workers:
        refused = sum(workers.map(count, range(8)))
    assert Http(daemon)("GET", path_of("count")).body == b"160"
    assert refused > 0, "the writers were in each other's way"


def test_a_repeated_write_takes_effect_once(call: Http) -> None:
    once = {"Idempotency-Key": '"order 7"', "If-None-Match": "*"}
    first = call("PUT", path_of("a"), b"1", once)
    call("PUT", path_of("a"), b"2")
    again = call("PUT", path_of("a"), b"1", once)
    assert (first.status, first.headers["etag"]) == (again.status, again.headers["etag"])
    assert call("GET", path_of("a")).body == b"2"
    repeated = call("POST", "/v1/transactions", {"id": "order 7"})
    assert repeated.code == "ALREADY_COMMITTED"
    assert repeated.json["session_token"] == first.headers["aft-session-token"]


def test_without_guards_there_are_no_conditions(start: Callable[..., Daemon]) -> None:
    call = Http(start(*PORT, "--consistency", "lww"))
    refused = call("PUT", path_of("a"), b"1", {"If-None-Match": "*"})
    assert (refused.status, refused.code) == (501, "UNSUPPORTED")
    assert call("PUT", path_of("a"), b"1").status == 204
    refused = call("POST", "/v1/transactions", {"isolation": "serializable"})
    assert (refused.status, refused.code) == (501, "UNSUPPORTED")


def test_a_transaction_takes_effect_as_a_whole(daemon: Daemon, call: Http) -> None:
    path = call.begin()
    assert call("PUT", f"{path}/keys/a/1", b"one", {"Content-Type": "text/plain"}).status == 204
    changes = [{"key": "a/2", "value": in_base64(b"two"), "ttl": 600}, {"key": "b", "value": None}]
    assert call("POST", f"{path}/write", {"changes": changes}).status == 204
    own = call("GET", f"{path}/keys/a/1")
    assert (own.body, own.headers["content-type"]) == (b"one", "text/plain")
    assert call("DELETE", f"{path}/keys/a/3").status == 204
    assert call("GET", path_of("a/1")).status == 404, "nothing is visible before the commit"
    committed = call("POST", f"{path}/commit")
    assert committed.status == 200
    assert call("POST", f"{path}/commit").json == committed.json, "a repeated commit has the same answer"
    assert call("POST", f"{path}/abort").code == "ALREADY_COMMITTED"

    path = call.begin(after=[committed.json["session_token"]])
    found = call("POST", f"{path}/read", {"keys": ["a/2", "none", "a/1"]}).json["values"]
    values = [("a/2", in_base64(b"two")), ("none", None), ("a/1", in_base64(b"one"))]
    assert [(one["key"], one["value"]) for one in found] == values
    page = call("GET", f"{path}/keys?prefix=a/&limit=1&values=true").json
    assert page == {"keys": [{"key": "a/1", "value": in_base64(b"one")}], "next": "a/1"}
    assert call("GET", f"{path}/keys?prefix=a/&start_after=a/1").json == {"keys": [{"key": "a/2"}]}
    assert call("PUT", f"{path}/keys/a/1", b"lost").status == 204
    assert call("POST", f"{path}/abort").status == 204
    assert call("POST", f"{path}/commit").code == "ABORTED"
    with aft.Client(daemon.ipc) as client:
        assert client.get("a/1") == b"one"


def test_the_isolation_level_belongs_to_the_transaction(call: Http) -> None:
    for isolation, status in [("read-atomic", 200), ("update-atomic", 409), ("serializable", 409)]:
        call("PUT", path_of("a"), b"0")
        path = call.begin(isolation=isolation)
        assert call("GET", f"{path}/keys/a").body == b"0"
        call("PUT", path_of("a"), b"1")
        call("PUT", f"{path}/keys/a", b"2")
        committed = call("POST", f"{path}/commit")
        assert committed.status == status, isolation
        assert status == 200 or committed.code == "CONFLICT"


def test_another_node_names_the_node_of_the_transaction(
    start: Callable[..., Daemon], place: Any
) -> None:
    here = Http(start(*PORT))
    there = Http(start(*PORT, name="other", data=place / "other"))
    path = here.begin()
    refused = there("PUT", f"{path}/keys/a%2Fb?c", b"1")
    assert (refused.status, refused.code) == (421, "WRONG_NODE")
    assert refused.json["url"] == refused.headers["location"] == f"http://{here.port}{path}/keys/a%2Fb?c"
    assert here("POST", f"{path}/commit").status == 200


WRONG: list[tuple[str, str, Any, dict[str, str], int, str]] = [
    ("GET", "/", None, {}, 404, "INVALID"),
    ("GET", "/v1/keys/", None, {}, 404, "INVALID"),
    ("POST", "/v1/keys/a", b"1", {}, 405, "INVALID"),
    ("GET", "/v1/keys/%FF", None, {}, 400, "INVALID"),
    ("GET", f"/v1/keys/{'k' * 33_000}", None, {}, 400, "INVALID"),
    ("GET", "/v1/keys/_aft.types/a", None, {}, 400, "INVALID"),
    ("PUT", "/v1/keys/TRANSACTION_ID", b"a.0", {}, 400, "INVALID"),
    ("PUT", "/v1/keys/a", b"1", {"If-Match": "17"}, 400, "INVALID"),
    ("PUT", "/v1/keys/a", b"1", {"Aft-TTL": "soon"}, 400, "INVALID"),
    ("PUT", "/v1/keys/a", b"1", {"Aft-TTL": "0"}, 400, "INVALID"),
    ("PUT", "/v1/keys/a", b"1", {"Idempotency-Key": '"'}, 400, "INVALID"),
    ("PUT", "/v1/keys/a", b"12345678901", {}, 413, "TOO_LARGE"),
    ("GET", "/v1/keys?limit=0", None, {}, 400, "INVALID"),
    ("GET", "/v1/keys?limit=many", None, {}, 400, "INVALID"),
    ("GET", "/v1/keys?prefix=%FF", None, {}, 400, "INVALID"),
    ("GET", "/v1/keys?perfix=a", None, {}, 400, "INVALID"),
    ("POST", "/v1/read", b"{}", {"Content-Type": "text/plain"}, 415, "INVALID"),
    ("POST", "/v1/read", b"{", {"Content-Type": "application/json"}, 400, "INVALID"),
    ("POST", "/v1/read", {"keys": []}, {}, 400, "INVALID"),
    ("POST", "/v1/read", {"keys": [""]}, {}, 400, "INVALID"),
    ("POST", "/v1/write", {"changes": [{"key": "a", "value": "?"}]}, {}, 400, "INVALID"),
    ("POST", "/v1/write", {"changes": [{"key": "a"}]}, {}, 400, "INVALID"),
    ("POST", "/v1/transactions", {"id": ""}, {}, 400, "INVALID"),
    ("POST", "/v1/transactions", {"id": "a"}, {"Idempotency-Key": "b"}, 400, "INVALID"),
    ("POST", "/v1/transactions", {"isolation": "high"}, {}, 400, "INVALID"),
    ("POST", "/v1/transactions", {"after": ["?"]}, {}, 400, "INVALID"),
    ("POST", "/v1/transactions/evt-1/commit", None, {}, 400, "INVALID"),
    ("GET", "/v1/keys/a", None, {"Host": "aft.example"}, 403, "FORBIDDEN"),
]


def test_a_wrong_request_has_a_defined_status(start: Callable[..., Daemon]) -> None:
    daemon = start(*PORT, "--value-bytes-max", "10")
    for method, path, body, headers, status, code in WRONG:
        # A connection can end after a refusal, if the server has not read the whole body.
        refused = Http(daemon)(method, path, body, headers)
        assert (refused.status, refused.code) == (status, code), refused
    assert Http(daemon)("GET", "/v1/keys").json == {"keys": []}, "the requests changed nothing"


def test_the_description_is_valid(call: Http) -> None:
    described = call("GET", "/openapi.json")
    assert described.headers["content-type"] == "application/json"
    assert described.json["openapi"].startswith("3.1.")
    validate(described.json)
    assert {"/v1/keys/{key}", "/v1/transactions/{transaction}/commit"} <= set(described.json["paths"])


def test_an_unknown_transaction_is_aborted(call: Http) -> None:
    path = f"/v1/transactions/evt-1.0123456789abcdef@{call.port}"
    for method, rest in [("GET", "/keys/a"), ("PUT", "/keys/a"), ("POST", "/commit")]:
        assert call(method, path + rest).code == "ABORTED"


def test_two_lengths_of_one_body_are_refused(daemon: Daemon) -> None:
    host, port = port_of(daemon).split(":")
    for lengths in (
        "Content-Length: 5\r\nTransfer-Encoding: chunked\r\n",
        "Transfer-Encoding: chunked\r\nContent-Length: 5\r\n",
        "Content-Length: 5\r\nContent-Length: 6\r\n",
    ):
        with socket.create_connection((host, int(port)), 10) as stream:
            head = f"PUT /v1/keys/a HTTP/1.1\r\nHost: localhost\r\n{lengths}\r\n"
            stream.sendall(
                head.encode() + b"0\r\n\r\nGET /v1/keys/a HTTP/1.1\r\nHost: localhost\r\n\r\n"
            )
            answer = b"".join(iter(lambda: stream.recv(65_536), b""))
        assert answer.startswith(b"HTTP/1.1 400 "), answer
        assert answer.count(b"HTTP/1.1 ") == 1, "the connection ends after the refusal"
    assert Http(daemon)("GET", path_of("a")).status == 404


def test_bodies_that_never_end_hinder_nobody(daemon: Daemon, call: Http) -> None:
    host, port = port_of(daemon).split(":")
    chunk = b"10000\r\n" + bytes(0x10000) + b"\r\n"

    def send_a_gigabyte(stream: socket.socket) -> None:
        for _ in range((1 << 30) // len(chunk)):
            stream.sendall(chunk)

    with ExitStack() as streams:

        def begin() -> socket.socket:
            stream = streams.enter_context(socket.create_connection((host, int(port)), 20))
            stream.sendall(b"PUT /v1/keys/a HTTP/1.1\r\nHost: localhost\r\n")
            stream.sendall(b"Transfer-Encoding: chunked\r\n\r\n" + chunk)
            return stream

        for _ in range(100):
            begin()
        with pytest.raises(ConnectionError):
            send_a_gigabyte(begin())
        assert call("GET", path_of("b")).status == 404
    assert call("GET", path_of("a")).status == 404, "a part of a body is no value"


def test_a_key_begins_no_line_of_the_log(start: Callable[..., Daemon]) -> None:
    daemon = start(*PORT, "--log", "aft=debug")
    call, key = Http(daemon), "/keys/" + quote("a\nforged\rforged\u2028forged")
    path = call.begin(isolation="update-atomic")
    call("GET", path + key)
    call("PUT", "/v1" + key, b"1")
    call("PUT", path + key, b"2")
    assert call("POST", f"{path}/commit").code == "CONFLICT"
    daemon.wait_for_log("forged")
    assert not any(line.startswith("forged") for line in daemon.logged().splitlines())
