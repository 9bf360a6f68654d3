"""What a library needs of the store, and how threads, forks and signal handlers share a connection."""

import abc
import os
import sys
import threading
import traceback
from types import FrameType
from typing import Any, Callable, Dict, List, Optional, Set, Tuple, TypeVar

from .._protocol.stored import Stored
from .messages import ExecutorReply
from .sidecar import Connection, Sidecar
from .transport import ConnectionLost, Exchange
from .writes import Changes

T = TypeVar("T")


class Refused(Exception):
    """The sidecar has refused a get or a put. A task fails, even if its function catches this."""


class Store(abc.ABC):
    """Sends one ``Access`` at a time."""

    def __init__(self, sidecar: Sidecar, connection: Optional[Connection]) -> None:
        self._sidecar = sidecar
        #: Without one, the first access opens it.
        self._connection = connection
        self._pid = os.getpid()
        # It is reentrant so that a signal handler that uses the library gets an error, and no deadlock.
        self._lock = threading.RLock()
        self._is_in_use = False
        #: The request whose reply has not been examined. It outlasts a get only after an interruption.
        self._unfinished: Optional[Exchange] = None

    @abc.abstractmethod
    def read(self, keys: List[str]) -> Dict[str, Stored]:
        """Read keys, each of which is listed once."""

    @abc.abstractmethod
    def write(self, changes: Changes) -> None:
        """Put or delete keys."""

    @abc.abstractmethod
    def add(self, key: str, members: Set[bytes]) -> None:
        """Add members to a set."""

    @abc.abstractmethod
    def send(self, to: str, body: bytes) -> None:
        """Send a message to the executor with this name."""

    @abc.abstractmethod
    def receive(self) -> List[bytes]:
        """Take the messages that have arrived."""

    @abc.abstractmethod
    def _note(self, reply: Any) -> None:
        """Examine each reply, also one to a request that was interrupted."""

    @abc.abstractmethod
    def _raise_if_over(self) -> None:
        """Raise an error if no further access is allowed."""

    def follow_fork(self) -> None:
        """In a child: leave the connection to the parent. Another thread may have had the lock."""
        self._lock = threading.RLock()
        self._is_in_use = False
        self._connection = self._unfinished = None
        self._pid = os.getpid()

    def _exclusively(self, action: Callable[..., T], *arguments: Any) -> T:
        if os.getpid() != self._pid:
            self.follow_fork()
        with self._lock:
            # A handler's exception can also strike before the flag is cleared, so the stack decides.
            if self._is_in_use and _is_nested(sys._getframe()):
                raise RuntimeError("a signal handler cannot use the library during a get or a put")
            try:
                self._is_in_use = True
                if self._unfinished is not None:
                    self._finish(self._unfinished)
                self._raise_if_over()
                return action(*arguments)
            finally:
                self._is_in_use = False

    def _connected(self) -> Connection:
        if self._connection is None:
            self._connection = self._sidecar.connect()
        return self._connection

    def _exchange(self, request: Any, is_large: bool) -> Any:
        exchange = self._unfinished = Exchange(request.SerializeToString(), is_large)
        return self._finish(exchange)

    def _finish(self, exchange: Exchange) -> Any:
        try:
            reply = ExecutorReply.FromString(self._connected().transport.complete(exchange))
        except ConnectionLost:
            reply = ExecutorReply(ended="the connection to the sidecar has ended")
        self._note(reply)
        self._unfinished = None
        return reply


def stored_in(entry: Any) -> Optional[Tuple[int, bytes]]:
    """Give the value of an ``Entry``."""
    return (entry.lattice, entry.value) if entry.HasField("value") else None


def _is_nested(frame: FrameType) -> bool:
    """Whether the function of a frame is also running further down on this thread's stack."""
    return any(outer.f_code is frame.f_code for outer, _ in traceback.walk_stack(frame.f_back))
