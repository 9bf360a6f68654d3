"""The first argument of each function: its gets and puts, in the transaction of one task."""

import os
import sys
import threading
import traceback
from types import FrameType
from typing import Any, Callable, Dict, List, Optional, Tuple, TypeVar

from .._protocol.interruptions import is_interruption
from . import values
from .configuration import Settings
from .messages import ExecutorReply, ExecutorRequest
from .transport import ConnectionLost, Exchange, Transport

T = TypeVar("T")
#: The stored bytes of each key, or ``None`` to delete it.
Changes = Dict[str, Optional[bytes]]
#: The type of a key's lattice, or 0 for a plain value, and its bytes. ``None`` if the key has no value.
Stored = Optional[Tuple[int, bytes]]

#: When more than this waits, it goes to the sidecar before the function continues.
_WAITING_BYTES_MAX = 1 << 20
_WAITING_KEYS_MAX = 1000
_CLOSED = (
    "this library belongs to a function that has ended, so the get or put has no effect; let each "
    "function wait for its threads, and do not keep its library for a later call"
)


class TaskEnded(BaseException):
    """The sidecar no longer wants the task. ``except Exception`` lets this pass, so functions stop."""


class Refused(Exception):
    """The sidecar has refused a get or a put. The task fails, even if its function catches this."""


class TaskStore:
    """The store as one task sees it. Threads share it."""

    def __init__(self, transport: Transport, executor: int, task: int, pid: int) -> None:
        self._transport = transport
        self._executor = executor
        self._task = task
        self._accesses = 0
        self._pid = pid
        # It is reentrant so that a signal handler that uses the library gets an error, and no deadlock.
        self._lock = threading.RLock()
        self._is_in_use = False
        self._is_closed = False
        #: The request whose reply has not been examined. It outlasts a get only after an interruption.
        self._unfinished: Optional[Exchange] = None
        self._waiting_bytes = 0
        #: The writes that the sidecar has not got.
        self.waiting: Changes = {}
        #: Why the task is over, and why it has failed. Once set, they stay.
        self.ended: Optional[str] = None
        self.refusal: Optional[str] = None

    def read(self, keys: List[str]) -> Dict[str, Stored]:
        """Read keys with at most one request."""
        return self._exclusively(self._read, keys)

    def write(self, changes: Changes) -> None:
        """Take all of these writes, or none if this is interrupted early."""
        self._exclusively(self._write, changes)

    def close(self) -> None:
        """Refuse further gets and puts, and return when the transport is free."""
        self._is_closed = True
        with self._lock:
            while self._unfinished is not None:
                try:
                    self._finish(self._unfinished)
                except Exception as error:
                    # The function may have left a timer running.
                    if not is_interruption(error):
                        raise

    def _exclusively(self, action: Callable[[Any], T], argument: Any) -> T:
        # This comes first, because a child may have inherited the lock in its locked state.
        if os.getpid() != self._pid:
            raise NotImplementedError("gets and puts in a forked child are not supported yet")
        with self._lock:
            # A handler's exception can also strike before the flag is cleared, so the stack decides.
            if self._is_in_use and _is_nested(sys._getframe()):
                raise RuntimeError("a signal handler cannot use the library during a get or a put")
            try:
                self._is_in_use = True
                if self._is_closed and self.ended is None:
                    raise RuntimeError(_CLOSED)
                if self._unfinished is not None:
                    self._finish(self._unfinished)
                self._raise_if_over()
                return action(argument)
            finally:
                self._is_in_use = False

    def _read(self, keys: List[str]) -> Dict[str, Stored]:
        found: Dict[str, Stored] = {}
        request = ExecutorRequest()
        wanted = request.access.keys
        for key in keys:
            if key in self.waiting:
                value = self.waiting[key]
                found[key] = None if value is None else (0, value)
            else:
                wanted.append(key)
        if wanted:
            for key, entry in zip(wanted, self._ask(request, is_large=False).read.entries):
                found[key] = (entry.lattice, entry.value) if entry.HasField("value") else None
        return found

    def _write(self, changes: Changes) -> None:
        size = 0
        for key, value in changes.items():
            # This also refuses a key with a surrogate now, and not when the report is made.
            size += len(key.encode()) + len(value or b"")
            if key in self.waiting:
                size -= len(key.encode()) + len(self.waiting[key] or b"")
        self.waiting.update(changes)
        self._waiting_bytes += size
        if self._waiting_bytes > _WAITING_BYTES_MAX or len(self.waiting) > _WAITING_KEYS_MAX:
            request = ExecutorRequest()
            add_changes(request.access.changes, self.waiting)
            self._ask(request, is_large=True)
            # After an interruption before this line, the same writes are sent again, which is harmless.
            self.waiting = {}
            self._waiting_bytes = 0

    def _ask(self, request: Any, is_large: bool) -> Any:
        request.executor = self._executor
        request.access.task = self._task
        self._accesses += 1
        request.access.number = self._accesses
        exchange = self._unfinished = Exchange(request.SerializeToString(), is_large)
        reply = self._finish(exchange)
        self._raise_if_over()
        return reply

    def _finish(self, exchange: Exchange) -> Any:
        try:
            reply = ExecutorReply.FromString(self._transport.complete(exchange))
        except ConnectionLost:
            reply = ExecutorReply(ended="the connection to the sidecar has ended")
        if reply.HasField("ended"):
            self.ended = reply.ended
        elif reply.HasField("refusal"):
            self.refusal = reply.refusal
        self._unfinished = None
        return reply

    def _raise_if_over(self) -> None:
        if self.ended is not None:
            raise TaskEnded(self.ended)
        if self.refusal is not None:
            raise Refused(self.refusal)


class Library:
    """Has the methods of Cloudburst's user library, with the same names of their parameters."""

    def __init__(self, store: TaskStore, settings: Settings) -> None:
        self._store = store
        self.executor_ip = settings.ip
        self.executor_tid = settings.thread_id

    def get(self, ref: Any, deserialize: bool = True) -> Any:
        """Give the value of a key, or a dict for a list of keys. A missing key has ``None``."""
        keys = _keys_of(ref)
        found = self._store.read(keys)
        if isinstance(ref, list):
            return {key: value_of(key, found[key], deserialize) for key in keys}
        return value_of(ref, found[ref], deserialize)

    def put(self, ref: str, value: Any) -> Dict[str, bool]:
        """Write the value of one key."""
        if not isinstance(ref, str):
            raise TypeError(f"a put takes one key, which is a string, and not {ref!r:.100}")
        if isinstance(value, set):
            raise NotImplementedError("the put of a set is not supported yet; put a frozenset or a list")
        self._store.write({ref: values.to_stored(value)})
        return {ref: True}

    def delete(self, keys: Any) -> None:
        """Remove the value of one key, or of each key in a list."""
        self._store.write(dict.fromkeys(_keys_of(keys)))

    def getid(self) -> Tuple[str, int]:
        """Give the executor's address and thread id."""
        return self.executor_ip, self.executor_tid

    def send(self, dest: Any, bytestr: bytes) -> None:
        raise NotImplementedError("send is not supported yet; pass the data on as a result")

    def recv(self) -> None:
        raise NotImplementedError("recv is not supported yet; take the data as an argument")


def value_of(key: str, stored: Stored, deserialize: bool) -> Any:
    """Give what a function gets for a key."""
    if stored is None:
        return None
    lattice, data = stored
    if lattice:
        return values.from_set(key, lattice, data, deserialize)
    return values.from_stored(key, data) if deserialize else data


def add_changes(field: Any, changes: Changes) -> None:
    """Fill the ``changes`` of an ``Access`` or of a ``Report``."""
    for key, value in changes.items():
        if value is None:
            field.add(key=key, deletes=True)
        else:
            field.add(key=key, value=value)


def _is_nested(frame: FrameType) -> bool:
    """Whether the function of a frame is also running further down on this thread's stack."""
    return any(outer.f_code is frame.f_code for outer, _ in traceback.walk_stack(frame.f_back))


def _keys_of(one_or_many: Any) -> List[str]:
    if isinstance(one_or_many, str):
        return [one_or_many]
    if isinstance(one_or_many, list) and all(isinstance(key, str) for key in one_or_many):
        return list(dict.fromkeys(one_or_many))
    raise TypeError(f"expected a string or a list of strings as keys, and not {one_or_many!r:.100}")
