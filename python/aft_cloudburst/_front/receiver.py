"""Takes the messages of a ZeroMQ socket in an event loop."""

import asyncio
import logging
from typing import Any, Callable, List

import zmq

from .._protocol import control

#: One socket must not keep the loop from its other work.
_READ_AT_ONCE = 100
_log = logging.getLogger("aft_cloudburst")


class Receiver:
    """ZeroMQ signals only that a socket's state has changed. So `read_soon` must follow each send."""

    def __init__(
        self,
        socket: Any,
        take: Callable[[List[bytes]], None],
        has_room: Callable[[], bool] = lambda: True,
    ) -> None:
        self.socket = socket
        self._take = take
        self._has_room = has_room
        self._loop = asyncio.get_event_loop()
        self._file = socket.getsockopt(zmq.FD)
        self._loop.add_reader(self._file, self._read)
        self.read_soon()

    def read_soon(self) -> None:
        """Look for messages that have arrived without a signal, or while there was no room."""
        self._loop.call_soon(self._read)

    def close(self) -> None:
        """Close the socket."""
        self._loop.remove_reader(self._file)
        self.socket.close(linger=0)

    def _read(self) -> None:
        for _ in range(_READ_AT_ONCE):
            if self.socket.closed or not (control.has_message(self.socket) and self._has_room()):
                return
            try:
                self._take(self.socket.recv_multipart())
            except Exception as error:
                _log.warning("a message of Anna's protocol is ignored: %r", error)
        self.read_soon()
