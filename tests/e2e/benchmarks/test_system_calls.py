"""The system calls of the worker's thread for the most frequent requests."""

from __future__ import annotations

import collections
import re

import pytest

from daemon import until
from door import get, put
from redis_server import Redis

REQUESTS = 300
KINDS = {
    "epoll_wait": "wait",
    "epoll_pwait": "wait",
    "recvfrom": "read",
    "writev": "write",
    "sendto": "write",
}
# Timers, the store's upkeep and the allocator make a few calls each second.
BACKGROUND = 0.5


def calls_for_each_request(trace, door, request):
    """The calls by kind between two marks, which the trace shows as the keys of gets."""
    trace_size = len(trace.read_text())
    door.do(get("FIRST"))
    for _ in range(REQUESTS):
        door.do(request)
    door.do(get("LAST"))
    until(lambda: "LAST" in trace.read_text()[trace_size:])
    between = trace.read_text()[trace_size:].split("FIRST")[-1].split("LAST")[0]
    names = re.findall(r"^(\w+)\(", between, re.MULTILINE)
    # Most machines read their clocks without a system call.
    counts = collections.Counter(KINDS.get(name, "other") for name in names if name != "clock_gettime")
    return {kind: count / REQUESTS for kind, count in counts.items()}


@pytest.fixture
def traced(launch, place, door_of):
    def start(*options):
        trace = place / "trace"
        door = door_of(
            launch(*options, on=("strace", "-D", "-s", "64", "-o", str(trace))).wait_until_ready()
        )
        door.do(put("k"))
        return lambda request: calls_for_each_request(trace, door, request)

    return start


def assert_at_most(calls, **most):
    assert calls["read"] >= 1
    assert all(count <= most.get(kind, 0) + BACKGROUND for kind, count in calls.items()), calls


def test_a_request_takes_one_wait_one_read_and_one_write(traced):
    calls_for = traced("--storage", "memory")
    assert_at_most(calls_for(get("k")), wait=1, read=1, write=1)
    assert_at_most(calls_for(put("k")), wait=1, read=1, write=1)


def test_a_commit_on_redis_takes_one_exchange_with_the_server(traced, place):
    redis = Redis(place).start()
    try:
        calls_for = traced("--storage", "redis", "--redis-url", redis.url)
        # The runtime of Redis's client waits first. Then the worker asks which socket was meant.
        assert_at_most(calls_for(get("k")), wait=2, read=1, write=1)
        assert_at_most(calls_for(put("k")), wait=4, read=2, write=2)
    finally:
        redis.kill()
