"""A page in a browser cannot use the ports on loopback. The requests have the headers of browsers."""

from __future__ import annotations

import contextlib
import http.client
from collections.abc import Callable

import pytest
from aft._wire import v1_pb2 as v1

from daemon import Daemon
from http_api import Http, path_of

OF_PAGES = [
    {"Origin": "http://site.test"},
    {"Origin": "null"},
    {"Origin": "http://127.0.0.1:1"},
    {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "script"},
    {"Sec-Fetch-Site": "same-site", "Sec-Fetch-Dest": "empty"},
    {"Host": "site.test", "Origin": "http://site.test"},
    {"Host": "site.test"},
]


@pytest.fixture
def daemon(start: Callable[..., Daemon]) -> Daemon:
    return start("--storage=memory", "--http=127.0.0.1:0", "--grpc=127.0.0.1:0")


def status(address: str, method: str, path: str, headers: dict[str, str], body: bytes = b"") -> int:
    with contextlib.closing(http.client.HTTPConnection(address, timeout=30)) as connection:
        connection.request(method, path, body or None, headers)
        return connection.getresponse().status


def test_a_page_neither_reads_nor_begins_transactions(daemon: Daemon) -> None:
    call = Http(daemon)
    call("PUT", path_of("a.js"), b"secret = 1", {"Content-Type": "text/javascript"})
    for headers in OF_PAGES:
        assert call("POST", "/v1/transactions", None, headers).json["reason"] == "web_page", headers
        assert call("GET", path_of("a.js"), None, headers).status == 403, headers
        assert status(daemon.admin_address, "GET", "/inspect", headers) == 403, headers
    assert daemon.status()["node"]["transactions"] == 0
    for headers in (
        {"Origin": f"http://{call.port}"},
        {"Sec-Fetch-Site": "none"},
        {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "document"},
    ):
        found = call("GET", path_of("a.js"), None, headers)
        assert (found.status, found.headers["cross-origin-resource-policy"]) == (200, "same-origin")


def test_the_port_of_grpc_serves_no_page_and_no_plain_http(daemon: Daemon) -> None:
    address = daemon.url("grpc").removeprefix("grpc://")
    put = v1.PutRequest(changes=[{"key": "a"}]).SerializeToString()
    body = b"\0" + len(put).to_bytes(4, "big") + put
    for headers in OF_PAGES:
        sent = {"Content-Type": "application/grpc", **headers}
        assert status(address, "POST", "/aft.v1.Aft/Put", sent, body) == 403, headers
    assert status(address, "POST", "/aft.v1.Aft/Put", {"Content-Type": "text/plain"}, body) == 415
    assert status(address, "PUT", path_of("a"), {}, b"1") == 415
    assert Http(daemon)("GET", path_of("a")).status == 404
