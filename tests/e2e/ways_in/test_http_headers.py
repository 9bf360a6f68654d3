"""The HTTP port obeys or refuses each header and parameter that would change what is stored or read."""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from email.utils import formatdate
from pathlib import Path
from typing import Any

import pytest

from daemon import Daemon
from http_api import Answer, Http, in_base64, path_of
from ports import free_offset
from redis_server import Redis

A = path_of("a")
WRITE = {"changes": [{"key": "a", "value": in_base64(b"new")}]}


@pytest.fixture
def daemon(start: Callable[..., Daemon]) -> Daemon:
    return start("--storage=memory", "--http=127.0.0.1:0")


@pytest.fixture
def call(daemon: Daemon) -> Http:
    return Http(daemon)


def is_replay(answer: Answer) -> bool:
    return answer.headers["idempotent-replayed"] == "true"


def test_what_a_route_cannot_obey_is_refused(daemon: Daemon, call: Http) -> None:
    call("PUT", A, b"old")
    running = call.begin()
    never = [
        {"Content-Range": "bytes 1-2/3"},
        {"Content-Encoding": "gzip"},
        {"If-Unmodified-Since": formatdate(0, usegmt=True)},
        {"Range": "bytes=0-0"},
        {"Aft-Isolation": "serializable"},
        {"Aft-Session-Token": "?"},
        {"X-HTTP-Method-Override": "DELETE"},
    ]
    conditions, lifetime = [{"If-Match": '"1"'}, {"If-None-Match": "*"}], [{"Aft-TTL": "5"}]
    other_id = [{"Idempotency-Key": "other"}]
    routes: list[tuple[str, str, Any, list[dict[str, str]]]] = [
        ("PUT", A, b"new", [{"Aft-Keep-TTL": "yes"}, {"Aft-Scope": "without an id"}]),
        ("DELETE", A, None, lifetime),
        ("POST", "/v1/write", WRITE, conditions + lifetime),
        ("POST", "/v1/transact", {"steps": [{"put": WRITE}]}, conditions + lifetime),
        ("POST", "/v1/read", {"keys": ["a"]}, conditions),
        ("GET", "/v1/keys", None, conditions),
        ("POST", "/v1/transactions", None, conditions + lifetime),
        ("PUT", f"{running}/keys/a", b"new", conditions + other_id),
        ("POST", f"{running}/write", WRITE, conditions + lifetime + other_id),
        ("POST", f"{running}/commit", None, conditions + lifetime + other_id),
    ]
    for method, path, body, refused in routes:
        for headers in never + refused:
            # A connection can end after a refusal, if the server has not read the whole body.
            assert Http(daemon)(method, path, body, headers).code == "INVALID", (path, headers)
        for query in ("ttl=5", "isolation=serializable"):
            assert Http(daemon)(method, f"{path}?{query}", body).json["reason"] == "parameter_not_obeyed"
    assert call("POST", f"{running}/commit").json == {"session_token": None}
    assert call("GET", A).body == b"old"


def test_a_deadline_of_grpc_fakes_no_success(call: Http) -> None:
    assert call("PUT", A, b"1", {"grpc-timeout": "1n"}).status == 204
    assert call("GET", A, headers={"grpc-timeout": "1n"}).body == b"1"


def test_a_range_is_a_part_of_the_value(call: Http) -> None:
    etag = call("PUT", A, b"0123456789", {"Content-Type": "text/plain"}).headers["etag"]
    for wanted, body, told in [("2-4", b"234", "2-4"), ("8-", b"89", "8-9"), ("-3", b"789", "7-9")]:
        part = call("GET", A, headers={"Range": f"bytes={wanted}", "If-Range": etag})
        assert (part.status, part.body, part.headers["content-range"]) == (206, body, f"bytes {told}/10")
        assert part.headers["content-type"] == "text/plain"
    assert call("GET", A, headers={"Range": "bytes=2-4", "If-Range": '"1"'}).body == b"0123456789"
    for wanted, status in [
        ("bytes=10-", 416),
        ("bytes=-0", 416),
        ("bytes=1-2,4-5", 400),
        ("a=1-2", 400),
    ]:
        assert call("GET", A, headers={"Range": wanted}).status == status, wanted


def test_no_cache_guesses(call: Http) -> None:
    etag = call("PUT", A, b"1").headers["etag"]
    for headers, status in [
        ({"If-None-Match": etag}, 304),
        ({"If-Modified-Since": formatdate(time.time() + 60, usegmt=True)}, 304),
        ({"If-Modified-Since": formatdate(time.time() - 60, usegmt=True)}, 200),
    ]:
        found = call("GET", A, headers=headers)
        assert (found.status, found.headers["cache-control"]) == (status, "no-cache")
    for path in (path_of("none"), "/v1/keys", "/v1/limits", "/nothing"):
        assert call("GET", path).headers["cache-control"] == "no-store", path


def test_a_read_tells_the_lifetime_and_a_write_can_keep_it(call: Http) -> None:
    call("PUT", A, b"1", {"Aft-TTL": "600"})
    first = call("GET", A).headers
    assert 500 < float(first["aft-ttl"]) <= 600
    call("PUT", A, b"2", {"Aft-Keep-TTL": "true"})
    call("POST", "/v1/write", {"changes": [{"key": "a", "value": "", "keep_ttl": True}]})
    call("PUT", path_of("b"), b"", {"Aft-Expires-Ms": first["aft-expires-ms"]})
    found = call("POST", "/v1/read", {"keys": ["a", "b"]}).json["values"]
    assert [one["expires_ms"] for one in found] == [int(first["aft-expires-ms"])] * 2
    call("PUT", A, b"3")
    assert "aft-ttl" not in call("GET", A).headers


def test_an_idempotency_key_names_one_request(call: Http) -> None:
    once = {"Idempotency-Key": "event-7"}
    first, again = call("PUT", A, b"1", once), call("PUT", A, b"1", once)
    assert (is_replay(first), is_replay(again)) == (False, True)
    assert all(first.headers[name] == again.headers[name] for name in ("etag", "aft-session-token"))
    # A retry often asks for the time that is left.
    assert is_replay(call("PUT", A, b"1", once | {"Aft-TTL": "5"}))
    others: list[tuple[str, str, Any, dict[str, str]]] = [
        ("PUT", path_of("b"), b"1", {}),
        ("PUT", A, b"2", {}),
        ("DELETE", A, None, {}),
        ("POST", "/v1/write", WRITE, {}),
        ("POST", "/v1/transactions", None, {}),
    ]
    for method, path, body, headers in others:
        refused = call(method, path, body, once | headers)
        assert (refused.status, refused.code, is_replay(refused)) == (422, "ID_REUSED", False), path
    assert call("GET", "/v1/keys?values=true").json == {"keys": [{"key": "a", "value": "MQ=="}]}
    assert call("PUT", path_of("b"), b"1", once | {"Aft-Scope": "invoice"}).status == 204
    for scope, committed in [("invoice", True), ("mail", False)]:
        asked = {"id": "event-7", "scope": scope, "keep_open": True}
        assert call("POST", "/v1/outcomes", asked).json["committed"] == committed


def test_the_key_of_a_transaction_is_used_up_for_other_routes(call: Http) -> None:
    once = {"Idempotency-Key": "event-7"}
    running = "/v1/transactions/" + call("POST", "/v1/transactions", None, once).json["transaction"]
    call("PUT", f"{running}/keys/b", b"1")
    assert call("POST", f"{running}/commit").status == 200
    assert call("POST", "/v1/transactions", None, once).code == "ALREADY_COMMITTED"
    assert call("PUT", A, b"1", once).code == "ID_REUSED"


def test_a_failed_condition_is_repeated(call: Http) -> None:
    call("PUT", A, b"other")
    take = {"Idempotency-Key": "take-1", "If-None-Match": "*"}
    assert call("PUT", A, b"mine", take).status == 412
    call("DELETE", A)
    again = call("PUT", A, b"mine", take)
    assert (again.status, is_replay(again), call("GET", A).status) == (412, True, 404)


def test_duplicates_do_not_abort_each_other(daemon: Daemon, call: Http) -> None:
    once = {"Idempotency-Key": "event-1"}
    with ThreadPoolExecutor(8) as threads:
        answers = list(threads.map(lambda _: Http(daemon)("PUT", A, b"1", once), range(8)))
        assert {(answer.status, answer.headers["etag"]) for answer in answers} == {
            (204, call("GET", A).headers["etag"])
        }
        assert sum(map(is_replay, answers)) == 7

        running = call.begin(id="event-2", scope="mail")
        asked = {"id": "event-2", "scope": "mail", "wait_ms": 30_000}
        duplicate = threads.submit(Http(daemon), "POST", "/v1/transactions", asked)
        own = {"Idempotency-Key": "event-2", "Aft-Scope": "mail"}
        assert call("PUT", f"{running}/keys/b", b"1", own).status == 204
        assert call("POST", f"{running}/commit", None, own).status == 200
        assert duplicate.result().code == "ALREADY_COMMITTED"


def test_the_url_of_a_transaction_has_the_host_of_the_request(call: Http) -> None:
    for headers, origin in [
        ({"Host": "aft:81"}, "http://aft:81"),
        ({"Host": "aft", "X-Forwarded-Proto": "https"}, "https://aft"),
    ]:
        url = call("POST", "/v1/transactions", None, headers).json["url"]
        assert url.startswith(f"{origin}/v1/")
        assert call("POST", url.removeprefix(origin) + "/commit").status == 200


def test_a_write_on_one_node_counts_at_once_on_another(
    start: Callable[..., Daemon], place: Path
) -> None:
    redis = Redis(place).start()
    try:
        store = "--storage=redis", f"--redis-url={redis.url}", "--http=127.0.0.1:0"
        offsets = free_offset(), free_offset()
        one, two = (
            Http(start(*store, f"--port-offset={own}", f"--peer=127.0.0.1:{other}", name=str(own)))
            for own, other in (offsets, offsets[::-1])
        )
        for _ in range(5):
            token = one("PUT", A, b"by token").headers["aft-session-token"]
            assert two("GET", A, headers={"Aft-Session-Token": token}).body == b"by token"
            current = {"If-Match": one("PUT", A, b"by etag").headers["etag"]}
            assert two("GET", A, headers=current).body == b"by etag"
            current = {"If-Match": one("PUT", A, b"1").headers["etag"]}
            assert two("PUT", A, b"2", current).status == 204
            assert one("PUT", A, b"3", current).status == 412
    finally:
        redis.kill()
