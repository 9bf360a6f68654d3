"""Locks over HTTP."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from daemon import Daemon
from http_api import Http


def test_a_lock_passes_to_its_waiter_and_fences_transactions(start: Callable[..., Daemon]) -> None:
    daemon = start("--storage=memory", "--http=127.0.0.1:0")
    call, lock = Http(daemon), {"name": "leader"}
    first = call("POST", "/v1/locks/acquire", lock).json
    own = lock | {"holder": first["holder"]}
    assert call("POST", "/v1/locks/acquire", lock).code == "LOCK_HELD"
    fence = lock | {"token": first["token"]}
    assert call("POST", "/v1/locks/acquire", own | fence).json["token"] == first["token"]
    path = call.begin(lock=fence)
    assert call("PUT", f"{path}/keys/a", b"late").status == 204
    with ThreadPoolExecutor() as pool:
        waiter = pool.submit(Http(daemon), "POST", "/v1/locks/acquire", {**lock, "wait_ms": 20_000})
        assert call("POST", "/v1/locks/release", own).status == 204
        second = waiter.result().json["token"]
    assert isinstance(second, str)
    assert int(second) > int(first["token"])
    assert call("POST", f"{path}/commit").code == "LOCK_LOST"


def test_a_lock_is_listed_and_released_by_force(start: Callable[..., Daemon]) -> None:
    call, lock = Http(start("--storage=memory", "--http=127.0.0.1:0")), {"name": "leader"}
    token = call("POST", "/v1/locks/acquire", lock).json["token"]
    (listed,) = call("POST", "/v1/locks/list", {}).json["locks"]
    assert (listed["name"], listed["token"], listed["waiters"]) == ("leader", token, 0)
    assert call("POST", "/v1/locks/release", lock).code == "INVALID"
    assert call("POST", "/v1/locks/release", lock | {"token": token}).status == 204
    assert call("POST", "/v1/locks/list", {}).json == {}
