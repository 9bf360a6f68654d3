"""The executor's end of its connections to the committer, a process that ends calls for it.

A thread of the executor could not do that, because the next function may crash the process or hold
Python's global lock. The connections are Unix sockets, so a message has left once it is written.
"""

import logging
import os
import pickle
import select
import socket
import threading
import time
from typing import Callable, Dict, FrozenSet, List, Optional, Sequence

from .._protocol.interruptions import is_interruption
from .._protocol.session_tokens import HELD_S, marker_of
from .._protocol.try_summary import may_overlap
from .._sidecar.requests import Sidecar

#: When this many commits of an executor are in progress, it waits for one of them.
_CHANNELS = 16
#: From the committer: the schedulers know the commit, and the sidecar has it. When the commit has ended,
#: a pickle of `Sidecar.give_id` follows. After an early failure, only that arrives.
STARTED = b"."
_REPLY_BYTES_MAX = 4096
#: Cloudburst's start script restarts no executor after the status 1, and 2 stands for a wrong option.
_EXIT_STATUS = 3
_log = logging.getLogger("aft_cloudburst")


class _Channel:
    """Takes one commit at a time."""

    def __init__(self, end: socket.socket) -> None:
        self.socket = end
        #: The digests of the keys of the last commit, and when it was handed over.
        self.written: FrozenSet[int] = frozenset()
        self.since = 0.0


class Committer:
    """The main loop hands work over. A running function only waits, under its transaction's lock."""

    def __init__(
        self, sidecar: Sidecar, serve: Callable[[socket.socket, Sequence[socket.socket]], None]
    ) -> None:
        """Fork the committer, which runs ``serve``. No thread or ZeroMQ context may exist yet."""
        self._sidecar = sidecar
        self._pid = os.getpid()
        own, others = zip(*(socket.socketpair() for _ in range(1 + _CHANNELS)))
        _fork(own, lambda: serve(others[0], others[1:]))
        for end in others:
            end.close()
        #: The executor's ends of all connections.
        self.descriptors = [end.fileno() for end in own]
        #: Carries the answers that need no commit. Each process exits when the other one closes it.
        self._lifeline: socket.socket = own[0]
        self._free = [_Channel(end) for end in own[1:]]
        #: By their file descriptors, which the poller has, too.
        self._busy: Dict[int, _Channel] = {}
        self._poller = select.poll()
        #: The channel of the last commit, until that is known to have started.
        self._starting: Optional[_Channel] = None
        self._is_closing = False
        self._watcher = threading.Thread(target=self._watch, name="aft lifeline", daemon=True)
        self._watcher.start()

    def commit(self, commit: object, written: FrozenSet[int]) -> None:
        """Hand a commit over. `wait_until_started` must precede any code of users."""
        self.wait_until_started()
        while not self._free:
            self._collect(timeout_ms=None)
        # The thread behind the channel that was used last has its connection to the sidecar already.
        channel = self._free.pop()
        _send(channel.socket, commit)
        channel.written = written
        channel.since = time.monotonic()
        self._busy[channel.socket.fileno()] = self._starting = channel
        self._poller.register(channel.socket, select.POLLIN)

    def answer(self, answer: Sequence[object]) -> None:
        """Hand over an answer that needs no commit."""
        _send(self._lifeline, tuple(answer))

    def wait_until_started(self) -> None:
        """Return when each commit has been announced and sent, or has failed.

        From then on, the scheduler can end a call even if the whole machine dies.
        """
        if self._starting is not None:
            self._receive(self._starting)
        if self._busy:
            self._collect(timeout_ms=0)

    @property
    def is_idle(self) -> bool:
        """Whether no commit is in progress. A forked child must not take its parent's messages."""
        return not self._busy or os.getpid() != self._pid

    def wait_for(self, digests: FrozenSet[int]) -> None:
        """Return when the commits that write one of these keys have ended."""
        for fd, channel in list(self._busy.items()):
            while fd in self._busy and may_overlap(channel.written, digests):
                self._receive(channel)

    def markers(self) -> List[str]:
        """Wait for the commits in progress, and give the markers of those that are slow."""
        while self._busy:
            left_s = max(channel.since for channel in self._busy.values()) + HELD_S - time.monotonic()
            self._collect(timeout_ms=max(0.0, 1000 * left_s))
            if left_s <= 0:
                break
        return [marker_of(channel.written) for channel in self._busy.values() if channel.written]

    def close(self) -> None:
        """Return when the committer has ended all calls, and has sent their answers."""
        self._is_closing = True
        for end in (self._lifeline, *(one.socket for one in (*self._free, *self._busy.values()))):
            end.shutdown(socket.SHUT_WR)
        self._watcher.join()

    def _collect(self, timeout_ms: Optional[float]) -> None:
        for fd, _ in self._poller.poll(timeout_ms):
            self._receive(self._busy[fd])

    def _receive(self, channel: _Channel) -> None:
        # The committer writes each message at once, so none arrives in parts.
        received = _received(channel.socket)
        if not received:
            _exit_without_committer()
        if channel is self._starting:
            self._starting = None
        end = received.lstrip(STARTED)
        if end:
            del self._busy[channel.socket.fileno()]
            self._poller.unregister(channel.socket)
            self._free.append(channel)
            self._sidecar.keep_id(*pickle.loads(end))

    def _watch(self) -> None:
        # The committer writes here only when it finds the sidecar unavailable.
        while _received(self._lifeline):
            self._sidecar.on_away()
        if not self._is_closing:
            _exit_without_committer()


def _fork(closed: Sequence[socket.socket], run: Callable[[], None]) -> None:
    """Fork twice, because a function that waits for all its children must not wait for the committer."""
    child = os.fork()
    if child:
        os.waitpid(child, 0)
        return
    try:
        if not os.fork():
            for end in closed:
                end.close()
            run()
    except BaseException:
        _log.exception("the executor's committer has failed")
    finally:
        os._exit(0)


def _send(end: socket.socket, message: object) -> None:
    try:
        end.sendall(pickle.dumps(message, pickle.HIGHEST_PROTOCOL))
    except OSError:
        _exit_without_committer()


def _received(end: socket.socket) -> bytes:
    """Wait for bytes from the committer. There are none if it has exited."""
    try:
        return end.recv(_REPLY_BYTES_MAX)
    except OSError as error:
        if is_interruption(error):
            raise
        return b""


def _exit_without_committer() -> None:
    """Let the schedulers retry the calls that the committer had, as after any executor's death."""
    _log.error("this executor exits, because its committer process has died")
    os._exit(_EXIT_STATUS)
