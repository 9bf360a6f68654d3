"""The PUSH sockets of a process. Their number is bounded, however many peers come and go."""

import contextlib
import resource
import time
from collections import OrderedDict
from typing import Any, Dict, Iterable, Tuple

import zmq

from . import control

#: For how long an executor or a scheduler keeps an unused socket to a peer, and a message for it.
PEER_IDLE_S, PEER_LINGER_S = 30.0, 600.0
_SOCKETS_MAX = 4096
#: A socket takes two file descriptors, and half of the limit is left for other uses.
_FILES_PER_SOCKET = 4
#: The messages on a healthy connection have left after this time.
_FLUSH_MS = 1000
_OPTIONS = {
    # No send waits, not even for a dead peer, and neither does the exit of the process.
    "sndhwm": 0,
    "linger": 0,
    # A peer that has gone costs hardly any connection attempts.
    "reconnect_ivl_max": 8000,
    # TCP's own backoff would keep a connection down for long after a partition has healed.
    "connect_timeout": control.CONNECT_TIMEOUT_MS,
    # After a reboot of the peer, the next message on the old connection would be lost. ZeroMQ's own
    # heartbeats do not serve here, because a peer with a full queue does not answer them.
    "tcp_keepalive": 1,
    "tcp_keepalive_idle": 2,
    "tcp_keepalive_intvl": 1,
    "tcp_keepalive_cnt": 5,
}


class Pushers:
    """Replaces Cloudburst's ``SocketCache``. One thread at a time may use this object."""

    def __init__(self, idle_s: float = PEER_IDLE_S, linger_s: float = PEER_LINGER_S) -> None:
        self._idle_s = idle_s
        #: A closed socket still tries for this long to deliver its messages.
        self._linger_ms = round(1000 * linger_s)
        files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        self._count_max = min(_SOCKETS_MAX, files_max // _FILES_PER_SOCKET)
        #: Each socket with the time of its last use, in that order.
        self._sockets: Dict[str, Tuple[Any, float]] = OrderedDict()

    def get(self, endpoint: str, **options: int) -> Any:
        """Give the socket to an endpoint. A new one gets these further options of ZeroMQ."""
        kept = self._sockets.pop(endpoint, None)
        socket = kept[0] if kept else self._connect(endpoint, options)
        self._sockets[endpoint] = socket, time.monotonic()
        return socket

    def close_idle(self) -> None:
        """Close the sockets that have not been used lately."""
        since = time.monotonic() - self._idle_s
        while self._sockets and next(iter(self._sockets.values()))[1] < since:
            self._close_oldest()

    def disconnect(self, endpoints: Iterable[str]) -> None:
        """Give up the connections to these endpoints, and the messages that are stuck there."""
        for endpoint in self._sockets.keys() & endpoints:
            self._sockets.pop(endpoint)[0].close(linger=_FLUSH_MS)

    def _connect(self, endpoint: str, options: Dict[str, int]) -> Any:
        if len(self._sockets) >= self._count_max:
            self._close_oldest()
        pusher = control.shared_context().socket(zmq.PUSH)
        try:
            for name, value in {**_OPTIONS, **options}.items():
                setattr(pusher, name, value)
            pusher.connect(endpoint)
        except zmq.ZMQError:
            pusher.close(linger=0)
            raise
        return pusher

    def _close_oldest(self) -> None:
        self._sockets.pop(next(iter(self._sockets)))[0].close(linger=self._linger_ms)


def allow_many_files() -> None:
    """Raise the limit on open files as far as this process may. A login shell allows only 1,024."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.suppress(ValueError, OSError):
        wanted = min(hard, _SOCKETS_MAX * _FILES_PER_SOCKET * 2)
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, wanted), hard))
