"""Waits for sockets by blocking the thread. `aft.aio._wait` has the same functions for asyncio.

A signal handler can use the client while the thread that it interrupts is in one of these functions.
"""

from __future__ import annotations

import os
import socket
import threading
import time
from typing import TYPE_CHECKING, Any, TypeAlias

from aft._ipc import is_from_signal_handler

if TYPE_CHECKING:
    import zmq

SOCKET_WAIT_MIN_S = 0.001
"""A socket time-out of 0 would mean not to wait at all."""

Lock: TypeAlias = threading.RLock
"""Guards a socket that several threads use, and signal handlers that interrupt them."""


CANCELLED: tuple[type[BaseException], ...] = ()
"""Only asyncio tasks can be cancelled."""


def lock_domain() -> object:
    """Name the callers that can share a lock: all threads of this process."""
    return os.getpid()


def acquire(lock: threading.RLock, until: float) -> bool:
    """Acquire a lock; ``False`` if that takes too long."""
    return lock.acquire(timeout=max(until - time.monotonic(), 0))


def receive_some(connection: socket.socket, size: int, until: float) -> bytes | None:
    """Receive up to ``size`` bytes: ``b""`` at the end of the stream, ``None`` if the time is over."""
    if time.monotonic() >= until:
        return None
    connection.settimeout(_left_s(until))
    try:
        return connection.recv(size)
    except TimeoutError as error:
        if is_from_signal_handler(error, until):
            raise
        return None


def send_all(connection: socket.socket, data: bytes, until: float) -> None:
    """Send all of the data; raises `TimeoutError` if that takes too long."""
    connection.settimeout(_left_s(until))
    connection.sendall(data)


def receive(socket: zmq.Socket[Any], until: float) -> bytes | None:
    """Receive a message; ``None`` if none arrives in time."""
    import zmq

    socket.rcvtimeo = _left_ms(until)
    try:
        return socket.recv()
    except zmq.Again:
        return None


def send(socket: zmq.Socket[Any], message: bytes, until: float) -> bool:
    """Send a message to a connected peer; ``False`` if there is none in time."""
    import zmq

    while True:
        try:
            socket.send(message, zmq.NOBLOCK)
        except zmq.Again:
            if not socket.poll(_left_ms(until), zmq.POLLOUT):
                return False
        else:
            return True


def _left_s(until: float) -> float:
    return max(until - time.monotonic(), SOCKET_WAIT_MIN_S)


def _left_ms(until: float) -> int:
    """Round the rest of a wait up to milliseconds, so that its end is not a busy loop."""
    return max(0, int((until - time.monotonic()) * 1000 + 0.999))
