"""A watcher of an ephemeral sidecar holds the state of one moment, also while others commit."""

from __future__ import annotations

import contextlib
import itertools
import select
import socket
import threading
from collections.abc import Callable, Iterator

import aft
import pytest

from children import SHARED, Stores
from daemon import BINARY


@contextlib.contextmanager
def relay(url: str, before_request: Callable[[bytes], None]) -> Iterator[str]:
    """Carry connections to a server, and call a function before each request goes on."""
    port = int(url.rpartition(":")[2].partition("/")[0])

    def carry(near: socket.socket) -> None:
        with contextlib.suppress(OSError), near, socket.create_connection(("127.0.0.1", port)) as far:
            while data := (source := select.select([near, far], [], [])[0][0]).recv(1 << 20):
                if source is near:
                    before_request(data)
                (far if source is near else near).sendall(data)

    def accept() -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=carry, args=[listener.accept()[0]], daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=accept, daemon=True).start()
        yield url.replace(f":{port}", f":{listener.getsockname()[1]}")
        listener.shutdown(socket.SHUT_RDWR)


@pytest.mark.parametrize("kind", SHARED)
@pytest.mark.parametrize(("others", "by_prefix"), [(0, True), (1200, True), (600, False)])
def test_no_state_has_a_debit_without_its_credit(
    kind: str, others: int, by_prefix: bool, stores: Stores
) -> None:
    url = stores.url(kind)
    rounds = 6
    targets = [f"account/a{number}" for number in range(rounds)]
    accounts = {f"account/m{number:04}": b"0" for number in range(others)} | {"account/z": b"100"}
    requests, fires_at, transfers = itertools.count(), [], []

    def transfer_twice(request: bytes) -> None:
        if b"account/" not in request or [next(requests)] < fires_at or not fires_at:
            return
        fires_at.clear()
        # The second transfer hides the first one's version of the payer.
        for target in (targets[len(transfers)], "account/y"):
            writer.run(lambda txn: (txn.increment("account/z", -1), txn.increment(target, 1)))  # noqa: B023
        transfers.append(target)

    with (
        aft.start(url, program=BINARY) as writer,
        relay(url, transfer_twice) as slow_url,
        aft.start(slow_url, program=BINARY) as watcher,
    ):
        writer.put_many(accounts | {"account/y": b"0"})
        keys = [*targets, *accounts, "account/y"]
        copy = {}
        for number in range(rounds):
            fires_at.append(next(requests) + 1 + number)
            for changes in watcher.watch(prefix="account/") if by_prefix else watcher.watch(keys):
                copy.update(changes)
                assert sum(int(value or 0) for value in copy.values()) == 100
                if copy.get(targets[number]):
                    break
