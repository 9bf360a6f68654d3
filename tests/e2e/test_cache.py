"""The version index is a cache on the embedded store, on Redis and on PostgreSQL."""

from __future__ import annotations

from collections.abc import Callable

import aft

from daemon import Daemon
from test_deleted_keys import store

__all__ = ["store"]

# More than a start reads.
KEYS = 21_000


def name(number: int) -> str:
    return f"key/{number:05}"


def test_a_sidecar_starts_empty_on_a_large_store(start: Callable[..., Daemon], store: list[str]) -> None:
    loader = start(*store)
    with aft.Client(loader.ipc) as client:
        for first in range(0, KEYS, 1_000):
            client.put_many({name(number): b"old" for number in range(first, first + 1_000)})
    assert loader.terminate() == 0

    daemon = start(*store)
    assert daemon.status()["node"]["keys"] == 0
    with aft.Client(daemon.ipc) as client, aft.Client(daemon.ipc) as writer:
        with client.transaction() as report:
            assert report.get(name(0)) == b"old"
            writer.put_many({name(0): b"new", name(KEYS - 1): b"new", "key/added": b"new"})
            assert report.get(name(KEYS - 1)) == b"old"
            assert report.get("key/added") is None
        assert client.get(name(KEYS - 1)) == b"new"
        assert list(client.scan("key/2099", limit=2)) == [name(20_990), name(20_991)]
