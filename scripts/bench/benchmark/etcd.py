"""The few calls of etcd's gRPC API that the rows need."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Iterator

import grpc  # type: ignore[import-untyped, unused-ignore]

LEASE_S = 30


def _varint(number: int) -> bytes:
    rest, low = divmod(number, 128)
    return bytes([low | 128]) + _varint(rest) if rest else bytes([low])


def _message(*fields: bytes | int) -> bytes:
    """Encode a message whose fields have the numbers 1, 2 and so on."""
    return b"".join(
        _varint(number << 3) + _varint(field)
        if isinstance(field, int)
        else _varint(number << 3 | 2) + _varint(len(field)) + field
        for number, field in enumerate(fields, 1)
    )


class Etcd:
    """A connection to etcd, for one process."""

    def __init__(self, address: str) -> None:
        self._channel = grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)])
        self._put = self._channel.unary_unary("/etcdserverpb.KV/Put")
        self._lock = self._channel.unary_unary("/v3lockpb.Lock/Lock")
        self._unlock = self._channel.unary_unary("/v3lockpb.Lock/Unlock")
        self._lease = os.getpid()
        grant = self._channel.unary_unary("/etcdserverpb.Lease/LeaseGrant")
        grant(_message(10 * LEASE_S, self._lease), timeout=LEASE_S, wait_for_ready=True)

    def put(self, key: str, value: bytes) -> None:
        """Write a key."""
        self._put(_message(key.encode(), value))

    def watch(self, key: str) -> Iterator[object]:
        """Yield once when the watch exists, and then after each change of the key."""

        def requests() -> Iterator[bytes]:
            yield _message(_message(key.encode()))
            threading.Event().wait()

        yield from self._channel.stream_stream("/etcdserverpb.Watch/Watch")(requests())

    @contextlib.contextmanager
    def lock(self, name: str) -> Iterator[None]:
        """Hold a lock. All locks of a connection share one lease, as in etcd's own clients."""
        self._lock(_message(name.encode(), self._lease))
        try:
            yield
        finally:
            self._unlock(_message(f"{name}/{self._lease:x}".encode()))
