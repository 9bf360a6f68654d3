"""Waits for sockets without blocking the event loop. `aft._wait` has the same functions for threads.

A ZeroMQ socket has a file descriptor that becomes readable when the state of the socket has changed.
These functions try an operation first, and wait for the descriptor only if the operation would block.
``zmq.asyncio`` takes twice as long, since it polls for each message.
"""

from __future__ import annotations

import asyncio
import socket
import time
from typing import TYPE_CHECKING, Any, TypeAlias

if TYPE_CHECKING:
    import zmq

Lock: TypeAlias = asyncio.Lock
"""Guards a socket that several tasks use."""


CANCELLED = (asyncio.CancelledError,)
"""What a cancelled task raises where it waits."""


def lock_domain() -> object:
    """Name the callers that can share a lock: the tasks of one event loop."""
    return asyncio.get_running_loop()


async def acquire(lock: asyncio.Lock | asyncio.Semaphore, until: float) -> bool:
    """Acquire a lock; ``False`` if that takes too long.

    Before Python 3.12 ``asyncio.wait_for`` can swallow a cancellation, and the lock would never be
    released.
    """
    if not lock.locked():
        return await lock.acquire()
    acquired = asyncio.ensure_future(lock.acquire())
    try:
        await asyncio.wait({acquired}, timeout=until - time.monotonic())
        if acquired.done() and time.monotonic() < until:
            return True
    except asyncio.CancelledError:
        _give_up(acquired, lock)
        raise
    _give_up(acquired, lock)
    return False


def _give_up(acquired: asyncio.Task[Any], lock: asyncio.Lock | asyncio.Semaphore) -> None:
    """Stop waiting for a lock, and release the lock if it was acquired meanwhile."""
    if not acquired.cancel():
        lock.release()


async def receive_some(connection: socket.socket, size: int, until: float) -> bytes | None:
    """Receive up to ``size`` bytes: ``b""`` at the end of the stream, ``None`` if the time is over."""
    while True:
        try:
            return connection.recv(size)
        except BlockingIOError:
            if not await _changed(connection.fileno(), until):
                return None


async def send_all(connection: socket.socket, data: bytes, until: float) -> None:
    """Send all of the data; raises `TimeoutError` if that takes too long."""
    rest = memoryview(data)
    while rest:
        try:
            rest = rest[connection.send(rest) :]
        except BlockingIOError:
            if not await _changed(connection.fileno(), until, is_written=True):
                raise TimeoutError from None


async def receive(socket: zmq.Socket[Any], until: float) -> bytes | None:
    """Receive a message; ``None`` if none arrives in time."""
    import zmq

    while True:
        try:
            message: bytes = socket.recv(zmq.NOBLOCK)
        except zmq.Again:
            if not await _changed(int(socket.get(zmq.FD)), until):
                return None
        else:
            return message


async def send(socket: zmq.Socket[Any], message: bytes, until: float) -> bool:
    """Send a message to a connected peer; ``False`` if there is none in time."""
    import zmq

    while True:
        try:
            socket.send(message, zmq.NOBLOCK)
        except zmq.Again:
            if not await _changed(int(socket.get(zmq.FD)), until):
                return False
        else:
            return True


async def _changed(descriptor: int, until: float, is_written: bool = False) -> bool:
    """Wait until a retry may succeed; ``False`` if the time is over.

    Only one task at a time may wait for a descriptor.
    """
    wait_s = until - time.monotonic()
    if wait_s <= 0:
        return False
    loop = asyncio.get_running_loop()
    change: asyncio.Future[bool] = loop.create_future()
    add, remove = (
        (loop.add_writer, loop.remove_writer) if is_written else (loop.add_reader, loop.remove_reader)
    )
    add(descriptor, _settle, change, True)
    timer = loop.call_later(wait_s, _settle, change, False)
    try:
        return await change
    finally:
        timer.cancel()
        remove(descriptor)


def _settle(change: asyncio.Future[bool], result: bool) -> None:
    if not change.done():
        change.set_result(result)
