"""The answers that clients get while the store is unavailable."""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator
from pathlib import Path

import aft
import pytest

from daemon import Daemon
from redis_server import Redis


@pytest.fixture
def redis(place: Path) -> Iterator[Redis]:
    server = Redis(place, "--appendonly", "yes", "--appendfsync", "always").start()
    yield server
    server.kill()


def test_a_commit_that_the_store_does_not_confirm_tells_why(
    redis: Redis, start: Callable[..., Daemon]
) -> None:
    daemon = start("--storage", "redis", "--redis-url", redis.url)
    with aft.Client(daemon.ipc, commit_deadline=11) as client:
        txn = client.transaction().__enter__()
        txn.put("k", b"v")
        assert redis.process
        redis.process.send_signal(signal.SIGSTOP)
        with pytest.raises(aft.OutcomeUnknown, match="the store does not confirm it") as caught:
            txn.commit()
        assert caught.value.id == txn.id
