"""The PUSH sockets to clients. Each client may have an address of its own, and may be cut off."""

import socket
import struct
import time
from typing import Any, Dict, Set, Tuple

from .pushers import Pushers

#: For how long a socket to a client stays unused.
CLIENT_IDLE_S = 3.0
_SWEEP_S = 1.0
#: TCP's longest pause between two retransmissions.
_RETRANSMISSION_MAX_S = 120.0
_CONNECTIONS = "/proc/net/tcp"


class ClientPushers(Pushers):
    """Keeps a response for ``linger_s``.

    ZeroMQ's linger ends when the kernel has the response, and the kernel gives a closed connection up
    within a minute. So a socket stays open while its client has not acknowledged all bytes.
    """

    def __init__(self, linger_s: float) -> None:
        super().__init__(CLIENT_IDLE_S, linger_s)
        self._kept_s = linger_s + _RETRANSMISSION_MAX_S
        self._sweep_at = 0.0
        #: The idle sockets, by endpoint, each with the time of its last use.
        self._draining: Dict[str, Tuple[Any, float]] = {}

    def get(self, endpoint: str, **options: int) -> Any:
        if endpoint in self._draining:
            self._sockets[endpoint] = self._draining.pop(endpoint)
        return super().get(endpoint, **options)

    def close_idle(self) -> None:
        now = time.monotonic()
        if now < self._sweep_at:
            return
        self._sweep_at = now + _SWEEP_S
        for endpoint in [one for one, kept in self._sockets.items() if kept[1] < now - self._idle_s]:
            self._draining[endpoint] = self._sockets.pop(endpoint)
        unacknowledged = _unacknowledged() if self._draining else ()
        for endpoint, (pusher, used_at) in list(self._draining.items()):
            has_room = len(self._draining) <= self._count_max // 2
            if not (endpoint in unacknowledged and now < used_at + self._kept_s and has_room):
                del self._draining[endpoint]
                pusher.close(linger=self._linger_ms)


def _unacknowledged() -> Set[str]:
    """Name the endpoints for which the kernel still holds bytes. Empty if it does not tell."""
    try:
        with open(_CONNECTIONS) as table:
            rows = [line.split() for line in table][1:]
    except OSError:
        return set()
    # Only an established connection has the state 01.
    remotes = [row[2].split(":") for row in rows if row[3] == "01" and int(row[4].split(":")[0], 16)]
    return {
        f"tcp://{socket.inet_ntoa(struct.pack('I', int(ip, 16)))}:{int(port, 16)}"
        for ip, port in remotes
    }
