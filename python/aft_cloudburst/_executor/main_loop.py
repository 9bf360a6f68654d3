"""The adapter's work in the executor's main loop, which alone may use that loop's sockets and tables.

That loop waits only in its poller. So the adapter's poller does this work before each wait.
"""

import collections
import time
from typing import Any, Callable, Deque, List, Optional, Tuple

import zmq

from .._protocol.call_context import Note, try_name_of
from .._protocol.pushers import Pushers
from .._protocol.wakeup import Wakeup
from .._upstream import ports
from .._upstream.loop_tables import ExecutorTables
from .._upstream.variants import Cloudburst
from .inbox import Inbox, Name
from .ledger import Ledger

#: How often the loop looks at its queues, and how often it clears its tables.
_LOOK_S, _SWEEP_S = 0.25, 5.0
_WAIT_MAX_MS = 500


class MainLoop:
    """Stands for ZeroMQ's poller, and for Cloudburst's cache of sockets."""

    def __init__(self, cloudburst: Cloudburst, thread: int, ledger: Ledger) -> None:
        self._ledger = ledger
        self.inbox = Inbox()
        #: Cloudburst's own sockets block at 1,000 unsent messages. An executor could then wait
        #: indefinitely for itself, for one that waits for it in turn, or for a dead peer.
        self.pushers = Pushers()
        #: Any thread may add the executors to which the connection should be made again.
        self.unreached: Deque[str] = collections.deque()
        #: Whether a function of a schedule will never run here. The schedule may not have arrived.
        self.is_obsolete: Callable[[str, str, Any], bool] = lambda *_: False
        #: Called whenever the tables are cleared.
        self.on_sweep: Callable[[], None] = lambda: None
        #: Whether the loop should call its ``pin`` without a message. Any thread may set the wakeup.
        self.has_pin_work: Callable[[ExecutorTables], bool] = lambda _: False
        self.wakeup = Wakeup()
        self._pin_port = ports.PIN + thread
        self._pin_socket: Any = None
        self._names_of = {
            ports.SINGLE_CALLS + thread: _name_of_single,
            ports.SCHEDULES + thread: lambda body: _name_of(cloudburst.messages.DagSchedule, body),
            ports.TRIGGERS + thread: lambda body: _name_of(cloudburst.messages.DagTrigger, body),
        }
        self._poller = zmq.Poller()
        self._poller.register(self.wakeup.fd, zmq.POLLIN)
        self._tables: Optional[ExecutorTables] = None
        self._look_at = 0.0
        self._sweep_at = 0.0

    def get(self, endpoint: str) -> Any:
        """Give a socket to Cloudburst's code."""
        # A scheduler that is down, or has fallen behind, needs only the latest status.
        if endpoint.endswith(f":{ports.STATUS}"):
            return self.pushers.get(endpoint, conflate=1)
        return self.pushers.get(endpoint)

    def register(self, socket: Any, flags: int) -> None:
        """Take one of the loop's sockets."""
        self._poller.register(socket, flags)
        port = int(socket.getsockopt_string(zmq.LAST_ENDPOINT).rpartition(":")[2])
        if port == self._pin_port:
            self._pin_socket = socket
        elif port in self._names_of:
            self.inbox.add_socket(socket, self._names_of[port])

    def poll(self, timeout: float = _WAIT_MAX_MS) -> List[Tuple[Any, int]]:
        """Do what is due, and wait for messages."""
        self._ledger.note_busy(False)
        queued = self._tidy() if time.monotonic() >= self._look_at else []
        queued += self.inbox.ready_sockets()
        ready = self._poller.poll(0 if queued else int(min(timeout, _WAIT_MAX_MS)))
        if (self.wakeup.fd, zmq.POLLIN) in ready:
            ready.remove((self.wakeup.fd, zmq.POLLIN))
            self.wakeup.clear()
            self._look_at = 0.0
        if queued:
            ready = list({**dict(ready), **dict.fromkeys(queued, zmq.POLLIN)}.items())
        self._ledger.note_busy(True)
        return ready

    def _tidy(self) -> List[Any]:
        """Return the sockets whose handlers have work without a message."""
        self._tables = self._tables or ExecutorTables()
        now = time.monotonic()
        self._look_at = now + _LOOK_S
        self.inbox.look()
        while self.unreached:
            self.pushers.disconnect(ports.endpoints_of(self.unreached.popleft()))
        if now >= self._sweep_at:
            self._sweep_at = now + _SWEEP_S
            self.pushers.close_idle()
            self._tables.remove(self.is_obsolete)
            self.on_sweep()
        return [self._pin_socket] if self.has_pin_work(self._tables) else []


def _name_of(message_class: Any, body: bytes) -> Name:
    message = message_class.FromString(body)
    return try_name_of(message.id), message.target_function


def _name_of_single(body: bytes) -> Name:
    return Note.of(body).context.ids.try_name, ""
