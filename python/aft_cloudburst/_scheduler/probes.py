"""Connections that only show whether an executor's port is open. They carry no message."""

from typing import Any, Callable, Collection, Dict

import zmq

from .._protocol import control


class Probes:
    """Only the dispatcher's thread uses this object."""

    def __init__(self, endpoint_of: Callable[[str], str]) -> None:
        self._endpoint_of = endpoint_of
        self._sockets: Dict[str, Any] = {}

    def is_reachable(self, location: str) -> bool:
        """Whether an executor is connected. The first call only begins to connect."""
        if location not in self._sockets:
            self._sockets[location] = self._connect(location)
        return bool(self._sockets[location].getsockopt(zmq.EVENTS) & zmq.POLLOUT)

    def keep_only(self, locations: Collection[str]) -> None:
        """Close all other connections."""
        for location in self._sockets.keys() - set(locations):
            self._sockets.pop(location).close()

    def _connect(self, location: str) -> Any:
        socket = control.shared_context().socket(zmq.PUSH)
        socket.linger = 0
        # With this option, the socket is writable only while it has a connection.
        socket.immediate = 1
        socket.heartbeat_ivl = control.HEARTBEAT_MS
        socket.heartbeat_timeout = control.HEARTBEAT_TIMEOUT_MS
        socket.connect(self._endpoint_of(location))
        return socket
