"""Behind a pooler, a sidecar does nothing that could reach another client of the pool."""

from __future__ import annotations

import collections
import re
import threading

import aft
import psycopg
import pytest

from children import Stores, relay
from daemon import BINARY
from postgres_server import pgbouncer


class Connection:
    """Follows PostgreSQL's protocol on one connection without TLS."""

    def __init__(self) -> None:
        # The first message has no type, and ends like a request.
        self.requests, self.replies = bytearray(b"S"), bytearray()
        self.unanswered = 0
        self.is_in_request = False
        #: How often a transaction has ended while a further request was on its way.
        self.overlaps = 0
        #: An error comes before the end of its transaction, so any later request may overlap it.
        self.has_failed = False

    def send(self, data: bytes) -> None:
        for kind, _ in messages(self.requests, data):
            self.is_in_request = kind not in b"SQX"
            self.unanswered += kind in b"SQ"
            self.overlaps += self.has_failed and kind in b"SQ"

    def receive(self, data: bytes) -> None:
        for kind, content in messages(self.replies, data):
            self.has_failed |= kind == b"E"
            if kind == b"Z":
                self.unanswered -= 1
                self.overlaps += content == b"I" and (self.unanswered > 0 or self.is_in_request)


def messages(buffer: bytearray, data: bytes) -> list[tuple[bytes, bytes]]:
    """Add data to a buffer, and take its whole messages out."""
    buffer += data
    found = []
    while len(buffer) >= 5 and len(buffer) >= (end := 1 + int.from_bytes(buffer[1:5], "big")):
        found.append((bytes(buffer[:1]), bytes(buffer[5:end])))
        del buffer[:end]
    return found


@pytest.mark.parametrize("isolation", ["read committed", "serializable"])
def test_no_request_follows_one_that_ends_a_transaction(stores: Stores, isolation: str) -> None:
    url, sent = stores.url("postgres"), bytearray()
    stores.postgres.sql(f"ALTER DATABASE postgres SET default_transaction_isolation = '{isolation}'")
    stores.stack.callback(
        stores.postgres.sql, "ALTER DATABASE postgres RESET default_transaction_isolation"
    )
    # The relay has a thread for each connection.
    connections: dict[threading.Thread, Connection] = collections.defaultdict(Connection)

    def send(data: bytes) -> None:
        sent.extend(data)
        connections[threading.current_thread()].send(data)

    with (
        pgbouncer(stores.postgres) as pooled,
        relay(
            pooled, send, lambda data: connections[threading.current_thread()].receive(data)
        ) as watched,
        aft.start(watched + "?sslmode=disable", program=BINARY, deadline=60) as client,
        psycopg.connect(url, autocommit=True) as listener,
    ):
        client.declare_group("jobs", "g", shared=True)
        client.run(lambda txn: txn.emit("jobs", b"first"), id="order-1")
        assert [message.payload for message in client.consume("jobs", "g", wait=1)] == [b"first"]

        # Sidecars without a pooler still get the hints.
        listener.execute(b"LISTEN " + re.findall(rb"aft_[0-9a-f]{16}_work", bytes(sent))[0])
        client.run(lambda txn: txn.emit("jobs", b"second"))
        assert list(listener.notifies(timeout=60, stop_after=1))
    assert [one.overlaps for one in connections.values() if one.overlaps] == []
    assert not re.search(rb"LISTEN|pg_advisory_lock|SET tcp_user_timeout", sent)
