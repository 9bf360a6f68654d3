"""The examples in Node.js, Go and Java, with the gRPC libraries of these languages."""

from __future__ import annotations

from collections.abc import Callable

import aft
import pytest

from daemon import Daemon
from languages import count


@pytest.mark.parametrize("language", ["node", "go", "java"])
def test_an_event_is_counted_once(start: Callable[..., Daemon], language: str) -> None:
    daemon = start("--storage=memory", "--grpc=127.0.0.1:0")
    address = daemon.url("grpc").removeprefix("grpc://")
    assert count(language, address, "event-1") == "visits: 1"
    with aft.Client(daemon.ipc, deadline=60) as local:
        assert local.run(lambda txn: txn.put("visits", b"wrong"), id="event-1").replayed
        assert local.increment("visits", id="event-2") == 2
        assert count(language, address, "event-2") == "counted before"
        assert count(language, address, "event-3") == "visits: 3"
        assert local.get("visits") == b"3"
