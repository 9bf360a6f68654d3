"""Runs operations on the threads that call them.

Each operation has a connection for itself, and then leaves it to the next one. There is no lock and no
background thread, so a fork or a signal handler cannot find the client in the middle of anything.
"""

import collections
import contextlib
import math
import os
import select
import socket
import time
import weakref
from typing import Any, Deque, Dict, Iterable, List, Optional, TypeVar, Union

from . import zmtp
from .errors import Error
from .steps import CLOSED_BY_PEER, Address, Ask, Connect, Link, Lost, Steps

T = TypeVar("T")

#: For each scheduler. Further connections are closed after their operation.
_IDLE_LINKS_MAX = 64
_RECEIVE_BYTES = 1 << 16


class _Silence(Exception):
    """No byte has moved in time."""


class _Link(Link):
    """A connection that has at most one request in progress."""

    def __init__(self, address: Address, connected: socket.socket) -> None:
        super().__init__(address)
        self.pid = os.getpid()
        #: False from the start of a request until its reply, so also after an interruption.
        self.is_idle = False
        self._socket = connected
        self._socket.setblocking(False)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._reader = zmtp.Reader()
        self._readable = select.poll()
        self._readable.register(connected, select.POLLIN)

    def close(self) -> None:
        """Close only this process's descriptor, which a parent's connection survives."""
        self._socket.close()

    def is_open(self) -> bool:
        """Whether an idle connection still stands. It becomes readable only when it has ended."""
        return not self._readable.poll(0)

    def shake_hands(self, until: float) -> Optional[Lost]:
        try:
            self._send(zmtp.HANDSHAKE, until, math.inf)
            while not self._reader.is_ready:
                self._receive(until, math.inf)
        except (OSError, _Silence, zmtp.NotZeroMq) as error:
            return _lost(error, was_sent=False)
        self.is_idle = True
        return None

    def ask(self, step: Ask) -> Union[bytes, Lost]:
        until = time.monotonic() + step.wait_s
        was_sent = False
        self.is_idle = False
        try:
            # The scheduler drops the beginning of a message together with its connection.
            self._send(zmtp.request(step.body), until, step.silence_s)
            was_sent = True
            replies = self._receive(until, step.silence_s)
            while not replies:
                replies = self._receive(until, step.silence_s)
        except (OSError, _Silence) as error:
            return _lost(error, was_sent)
        self.is_idle = True
        return replies[0][-1]

    def _send(self, message: bytes, until: float, silence_s: float) -> None:
        sent = 0
        while sent < len(message):
            try:
                sent += self._socket.send(memoryview(message)[sent:] if sent else message)
            except BlockingIOError:
                writable = select.poll()
                writable.register(self._socket, select.POLLOUT)
                _wait(writable, until, silence_s)

    def _receive(self, until: float, silence_s: float) -> List[List[bytes]]:
        _wait(self._readable, until, silence_s)
        try:
            data = self._socket.recv(_RECEIVE_BYTES)
        except BlockingIOError:
            return []
        if not data:
            raise ConnectionResetError(0, CLOSED_BY_PEER)
        return self._reader.feed(data)


def _wait(poller: Any, until: float, silence_s: float) -> None:
    wait_s = min(silence_s, until - time.monotonic())
    if not poller.poll(1000 * wait_s if wait_s > 0 else 0):
        raise _Silence


def _lost(error: Exception, was_sent: bool) -> Lost:
    if isinstance(error, (_Silence, zmtp.NotZeroMq)):
        return Lost(str(error) or None, was_sent)
    # The system's errors have a number. The `TimeoutError` of a program's signal handler has none.
    if not isinstance(error, OSError) or error.errno is None:
        raise error
    return Lost(error.strerror, was_sent)


def _open(step: Connect) -> Union[_Link, Lost]:
    until = time.monotonic() + step.wait_s
    try:
        link = _Link(step.address, socket.create_connection(step.address, step.wait_s))
    except OSError as error:
        is_late = isinstance(error, socket.timeout) and time.monotonic() >= until
        return Lost(None, was_sent=False) if is_late else _lost(error, was_sent=False)
    try:
        return link.shake_hands(until) or link
    finally:
        if not link.is_idle:
            link.close()


def _close_all(pools: Iterable[Deque[_Link]]) -> None:
    for pool in pools:
        with contextlib.suppress(IndexError):
            while True:
                pool.pop().close()


class BlockingTransport:
    """The connections of one client."""

    def __init__(self, addresses: Iterable[Address]) -> None:
        self._idle: Dict[Address, Deque[_Link]] = {address: collections.deque() for address in addresses}
        self._is_closed = False
        # Cloudburst's connection has no `close`.
        weakref.finalize(self, _close_all, list(self._idle.values()))

    def close(self) -> None:
        """Close the idle connections. Each other one is closed when its operation ends."""
        self._is_closed = True
        _close_all(self._idle.values())

    def run(self, steps: Steps[T]) -> T:
        """Drive an operation to its end."""
        if self._is_closed:
            raise Error("the client is closed")
        link: Any = None
        outcome: Any = None
        try:
            while True:
                step = steps.send(outcome)
                if isinstance(step, Ask):
                    outcome = link.ask(step)
                elif isinstance(step, Connect):
                    if link is not None:
                        finished, link = link, None
                        self._release(finished)
                    outcome = self._take(step.address) or _open(step)
                    link = outcome if isinstance(outcome, _Link) else None
                else:
                    outcome = None
                    time.sleep(step.seconds)
        except StopIteration as end:
            result: T = end.value
            return result
        finally:
            if link is not None:
                self._release(link)

    def _take(self, address: Address) -> Optional[_Link]:
        while True:
            try:
                link = self._idle[address].pop()
            except IndexError:
                return None
            # A forked child would get its parent's replies, and use its parent's id for a write.
            if link.pid == os.getpid() and link.is_open():
                return link
            link.close()

    def _release(self, link: _Link) -> None:
        pool = self._idle[link.address]
        if not link.is_idle:
            link.close()
            # If the scheduler's machine has died, each idle connection would cost another wait.
            _close_all([pool])
        elif self._is_closed or len(pool) >= _IDLE_LINKS_MAX:
            link.close()
        else:
            pool.append(link)
