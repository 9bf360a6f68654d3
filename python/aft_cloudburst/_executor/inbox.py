"""The calls that are queued at an executor.

They wait in ZeroMQ, where nothing can look at them. So the main loop regularly takes them out between
two functions, and gets them back in their order from the same sockets.
"""

import collections
import time
from typing import Any, Callable, Collection, Counter, Deque, Dict, NamedTuple, Optional, Tuple

import zmq

#: A try's name, and one of its functions. A single function has the empty name.
Name = Tuple[str, str]
#: A flood of messages must not keep the main loop from its calls.
_TAKEN_MAX = 10_000


class _Message(NamedTuple):
    body: bytes
    name: Name
    taken_at: float


class _Queue:
    """The messages of one socket."""

    def __init__(self, socket: Any, name_of: Callable[[bytes], Name], names: Counter[Name]) -> None:
        self.socket = socket
        self.messages: Deque[_Message] = collections.deque()
        self._name_of = name_of
        self._names = names

    def fill(self, now: float) -> bool:
        """Take the socket's messages. Returns whether none is left there."""
        for _ in range(_TAKEN_MAX):
            if not self.socket.getsockopt(zmq.EVENTS) & zmq.POLLIN:
                return True
            body = type(self.socket).recv(self.socket)
            message = _Message(body, self._name_of(body), now)
            self._names[message.name] += 1
            self.messages.append(message)
            # The main loop keeps its own reference to the socket. These methods hide those of the class
            # only while messages wait here, so an executor without a queue pays nothing.
            vars(self.socket).update(recv=self._receive, poll=lambda *_, **__: zmq.POLLIN)
        return False

    def _receive(self, *_flags: int) -> bytes:
        message = self.messages.popleft()
        self._names[message.name] -= 1
        if not self._names[message.name]:
            del self._names[message.name]
        if not self.messages:
            del vars(self.socket)["recv"], vars(self.socket)["poll"]
        return message.body


class Inbox:
    """Only the main loop changes this object, and any thread may read it."""

    def __init__(self) -> None:
        self._queues: Dict[Any, _Queue] = {}
        self._names: Counter[Name] = collections.Counter()
        #: When the main loop has last taken all messages, and when none was waiting then.
        self.looked_at = self.empty_at = time.monotonic()

    def add_socket(self, socket: Any, name_of: Callable[[bytes], Name]) -> None:
        """Follow a socket of the main loop."""
        self._queues[socket] = _Queue(socket, name_of, self._names)

    def look(self) -> None:
        """Take the messages that have arrived."""
        now = time.monotonic()
        are_empty = [queue.fill(now) for queue in self._queues.values()]
        if all(are_empty):
            self.looked_at = now
        if not self._names:
            self.empty_at = now

    def ready_sockets(self) -> Collection[Any]:
        """List the sockets for which messages wait here."""
        if not self._names:
            return ()
        return [queue.socket for queue in self._queues.values() if queue.messages]

    def __contains__(self, name: Name) -> bool:
        return name in self._names

    def __len__(self) -> int:
        return len(self._names)

    @property
    def waited_s(self) -> float:
        """For how long the oldest message has waited here."""
        now = time.monotonic()
        oldest = filter(None, map(_oldest_of, list(self._queues.values())))
        return max((now - message.taken_at for message in oldest), default=0.0)


def _oldest_of(queue: _Queue) -> Optional[_Message]:
    try:
        return queue.messages[0]
    except IndexError:
        # The main loop may take the last message at any time.
        return None
