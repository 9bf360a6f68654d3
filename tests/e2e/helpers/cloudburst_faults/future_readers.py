"""Reads futures through the schedulers, which answer Anna's protocol."""

from __future__ import annotations

import contextlib
import random
from collections.abc import Iterator, Sequence

import zmq
from aft._wire import anna_pb2 as anna

from anna import Reader

_STORAGE_PORT = 6200


class AnyScheduler(Reader):
    """Asks one scheduler at random. It does not wait, because that one may be dead."""

    def __init__(self, schedulers: Sequence[str], ip: str) -> None:
        super().__init__(schedulers[0], ip)
        self._fronts = [self.context.socket(zmq.PUSH) for _ in schedulers]
        for socket, scheduler in zip(self._fronts, schedulers, strict=True):
            # Without these, a connection to a machine that has rebooted could stay silent for long.
            socket.tcp_maxrt = 3000
            socket.connect_timeout = 1000
            socket.connect(f"tcp://{scheduler}:{_STORAGE_PORT}")

    def poll(self, key: str) -> None:
        request = anna.KeyRequest(type=anna.GET, tuples=[{"key": key}], response_address=self.address)
        with contextlib.suppress(zmq.Again):
            random.choice(self._fronts).send(request.SerializeToString(), zmq.DONTWAIT)

    def arrived(self) -> Iterator[tuple[str, bytes]]:
        while self.inbox.poll(0):
            [found] = anna.KeyResponse.FromString(self.inbox.recv()).tuples
            assert found.error in (anna.NO_ERROR, anna.KEY_DNE), found
            if not found.error:
                yield found.key, anna.LWWValue.FromString(found.payload).value
