"""Makes a server distant: passes TCP connections on, and delays the requests."""

from __future__ import annotations

import contextlib
import select
import socket
import sys
import threading
import time
from collections import deque
from multiprocessing.sharedctypes import Synchronized


def pass_on(
    client: socket.socket,
    address: tuple[str, int],
    delay_s: float,
    requests: Synchronized[int] | None = None,
) -> None:
    """Connect a client with the server at an address, until the client leaves."""
    server = socket.create_connection(address)
    threading.Thread(target=_copy, args=(server, client, 0), daemon=True).start()
    _copy(client, server, delay_s, requests)


def _copy(
    source: socket.socket, sink: socket.socket, delay_s: float, requests: Synchronized[int] | None = None
) -> None:
    """Pass each part on `delay_s` after its arrival. As in a network, no part waits for another."""
    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    waiting: deque[tuple[float, bytes]] = deque()
    with contextlib.suppress(OSError):
        while True:
            left_s = waiting[0][0] - time.perf_counter() if waiting else None
            if left_s is not None and left_s <= 0:
                sink.sendall(waiting.popleft()[1])
            elif left_s is None or select.select([source], [], [], left_s)[0]:
                if not (received := source.recv(1 << 18)):
                    break
                if requests is not None and not waiting:
                    requests.value += 1
                waiting.append((time.perf_counter() + delay_s, received))
        sink.sendall(b"".join(part for _, part in waiting))
        sink.shutdown(socket.SHUT_RDWR)


def main(host: str, delay_s: str, *ports: str) -> None:
    """Serve the same ports as the host. Only for a network namespace, since it takes any client."""
    listeners = [socket.create_server(("", int(port))) for port in ports]
    while True:
        for listener in select.select(listeners, [], [])[0]:
            arguments = listener.accept()[0], (host, listener.getsockname()[1]), float(delay_s)
            threading.Thread(target=pass_on, args=arguments, daemon=True).start()


if __name__ == "__main__":
    main(*sys.argv[1:])
