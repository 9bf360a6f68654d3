"""Carries the requests of a blocking client over the sockets in the IPC directory.

The sidecar limits the connections of all processes together. So a client bounds its channels, and closes
most of them when they are idle.
"""

from __future__ import annotations

import atexit
import contextlib
import os
import socket
import threading
import time
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from google.protobuf.message import DecodeError

from aft._process import NOTED_PID, PerProcess
from aft._protocol.encoding import Parts, Sendable, parsed
from aft._protocol.flow import Reply, Request
from aft._protocol.replies import leaves_attempt, unanswered, undo
from aft._transport.call_channel import SOCKET_WAIT_MIN_S, CallChannel
from aft._transport.directory import Endpoint, IpcDir
from aft._transport.driver import HELLO, UNDO_S, Transport
from aft._transport.failures import (
    is_raised_by_python,
    not_answered,
    not_sent,
    system_error,
)
from aft._transport.frames import TRANSACT
from aft.errors import AftError, InvalidRequest, SidecarUnavailable

if TYPE_CHECKING:
    from aft._single_steps import Items, KeyRequest
    from aft._transport.multiplexed import Multiplexer

CHANNELS_MAX = 128
"""How many requests may be in progress at once; each needs a channel. Other requests wait."""


IDLE_CHANNELS_MAX = 16
"""How many idle channels stay open."""


UNSHARED_WAITS_MAX = 8
"""How many watches and waiters have connections of their own, which wake faster. Others share one."""


POLL_PAUSES_S = (0.0005, 0.02)
"""Pause between two looks for a free channel, in seconds: the first and the longest."""

_open_transports: weakref.WeakSet[LocalTransport] = weakref.WeakSet()


class Channels:
    """The channels of one client in one process."""

    def __init__(self, directory: IpcDir) -> None:
        #: The idle connections. `pop` and `append` need no lock.
        self.idle: list[CallChannel] = []
        self._directory = directory
        # A signal handler may use the client while the interrupted thread holds the lock.
        self._lock = threading.RLock()
        #: Weak references: an interruption can lose a channel, which is then closed and not counted.
        self._open: weakref.WeakSet[CallChannel] = weakref.WeakSet()

    def acquire(self, endpoint: Endpoint, until: float) -> CallChannel:
        """Lend a channel for one request: an idle one, or a new one."""
        # Polls instead of waiting for a condition: a signal handler may use the client while the
        # interrupted thread holds the condition's lock.
        pause_s, longest_s = POLL_PAUSES_S
        while True:
            with contextlib.suppress(IndexError):
                while not (channel := self.idle.pop()).serves(endpoint):
                    self.discard(channel)
                return channel
            with self._lock:
                if len(self._open) < CHANNELS_MAX:
                    self._open.add(channel := CallChannel(self._directory, endpoint))
                    return channel
            if time.monotonic() > until:
                raise not_sent(f"{CHANNELS_MAX} other requests were under way all the time", None)
            time.sleep(pause_s)
            pause_s = min(pause_s * 2, longest_s)

    def discard(self, channel: CallChannel) -> None:
        """Close a channel."""
        self._open.discard(channel)
        channel.close()

    def close_idle(self) -> None:
        """Close all channels that no request uses."""
        with self._lock, contextlib.suppress(IndexError):
            while True:
                self.discard(self.idle.pop())

    def all_open(self) -> list[CallChannel]:
        """List the open channels."""
        with self._lock:
            return list(self._open)

    def release_after_fork(self) -> None:
        """Release, in a forked process, what would keep the parent's connections open."""
        # Holds the channels in use, whose threads do not exist in this process.
        self.idle = list(self._open)
        for channel in self.idle:
            channel.release_after_fork()


class LocalTransport(Transport):
    """The sockets in the IPC directory. A forked process opens channels of its own."""

    is_local = True

    def __init__(self, directory: IpcDir) -> None:
        super().__init__()
        self.directory = directory
        self.is_closed = False
        #: The sidecar process that has answered `HELLO`.
        self._greeted: Endpoint | None = None
        self._channels = PerProcess(lambda: Channels(directory), Channels.release_after_fork)
        #: The channels that an event loop has opened in the place of this transport.
        self.lent: weakref.WeakSet[CallChannel] = weakref.WeakSet()
        #: What `for_waiting` has made, for as long as it is in use.
        self._unshared: weakref.WeakSet[LocalTransport] = weakref.WeakSet()
        self._multiplexer: Callable[[], Multiplexer | None] = lambda: None
        _open_transports.add(self)

    @property
    def address(self) -> str:
        """The IPC directory."""
        return self.directory.path

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle without the channels: the receiver opens its own."""
        return type(self), (self.directory,)

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Load a pickle of 0.1.0."""
        LocalTransport.__init__(self, state["_directory"])

    def another(self) -> LocalTransport:
        other = LocalTransport(self.directory)
        # This saves the greeting.
        other._greeted = self._greeted
        other.limits = self.limits
        other.has_answered = self.has_answered
        return other

    def for_waiting(self) -> Transport:
        if len(self._unshared) < UNSHARED_WAITS_MAX:
            self._unshared.add(own := self.another())
            return own
        # Most programs have few waits, and should not wait for this import.
        from aft._transport.multiplexed import MultiplexedTransport, Multiplexer

        multiplexer = self._multiplexer() or Multiplexer(self.directory)
        self._multiplexer = weakref.ref(multiplexer)
        return MultiplexedTransport(multiplexer)

    def interrupt(self) -> None:
        for channel in (*self._channels.get().all_open(), *self.lent):
            with contextlib.suppress(OSError):
                channel.connection.shutdown(socket.SHUT_RDWR)

    def transact(self, request: Sendable, within_s: float) -> Reply:
        message = request if isinstance(request, (bytes, Parts)) else request.SerializeToString()
        channels = self._channels.by_pid.get(NOTED_PID[0]) or self._channels.get()
        try:
            channel, is_new = channels.idle.pop(), False
        except IndexError:
            channel, is_new = None, True
        if channel is None:
            until = time.monotonic() + within_s
            channel = self._connect(channels, message, until)
            channel.limits = self.limits
            within_s = max(until - time.monotonic(), SOCKET_WAIT_MIN_S)
        try:
            reply = channel.call(message, within_s)
        except BaseException as error:
            if not isinstance(error, AftError):
                _undo(channel, parsed(message))
            # A late reply must not reach another request.
            self._discard(channels, channel)
            explained = explain(error, message, is_sent=True)
            if is_new or not is_stale(explained):
                raise explained from explained.__cause__
            # The sidecar has ended since the last request on this connection. Another one may be there.
            return self.transact(message, within_s)
        if self.is_closed or len(channels.idle) >= IDLE_CHANNELS_MAX:
            self._discard(channels, channel)
        else:
            channels.idle.append(channel)
        return reply

    def may_repeat_after(self, error: SidecarUnavailable) -> bool:
        """Whether `transact` would repair the cause of an error. It cannot start a daemon."""
        return False

    def endpoint(self) -> Endpoint | None:
        """Find the socket ``call``. Another process there needs another greeting."""
        if self.is_closed:
            raise InvalidRequest("the client is closed")
        endpoint = self.directory.call()
        if endpoint is None or endpoint != self._greeted:
            self.limits = self._greeted = None
        return endpoint

    def learn(self, endpoint: Endpoint, answer: Reply | SidecarUnavailable) -> None:
        """Take the answer to `HELLO`."""
        if isinstance(answer, SidecarUnavailable):
            # The caller's own request has not left.
            answer.sent = False
            raise answer
        if answer.HasField("limits"):
            self.note_greeting(answer)
            self._greeted = endpoint

    def _connect(self, channels: Channels, request: Sendable, until: float) -> CallChannel:
        """Give a channel to a sidecar that has answered the greeting."""
        channel = None
        try:
            if (endpoint := self.endpoint()) is None:
                raise self.directory.without_call()
            channel = channels.acquire(endpoint, until)
            if self.limits is None:
                self.learn(endpoint, _greet(channel, until))
        except BaseException as error:
            if channel is not None:
                self._discard(channels, channel)
            explained = explain(error, request, is_sent=False)
            raise explained from explained.__cause__
        return channel

    def _discard(self, channels: Channels, channel: CallChannel) -> None:
        if channels is not self._channels.get():
            # A signal handler has forked during the request.
            return
        channels.discard(channel)
        if self.is_closed:
            channels.close_idle()

    def ask(self, request: KeyRequest, within_s: float) -> Items:
        """Send a get or a put of the original AFT. Raises ``SidecarUnavailable`` if no answer comes."""
        channels, until = self._channels.get(), time.monotonic() + within_s
        channel = self._connect(channels, HELLO, until)
        channel.limits = self.limits
        try:
            channel.send(request.frame_kind, request.encode(self.limits), until)
            if (answer := channel.receive(until)) is None:
                raise not_answered(within_s, None)
            items = request.decode(answer)
        except BaseException as error:
            # A late answer must not reach another request.
            self._discard(channels, channel)
            explained = _of_sidecar(error, is_sent=True)
            raise explained from explained.__cause__
        if self.is_closed or len(channels.idle) >= IDLE_CHANNELS_MAX:
            self._discard(channels, channel)
        else:
            channels.idle.append(channel)
        return items

    def close(self) -> None:
        self.is_closed = True
        self.close_idle()

    def close_idle(self) -> None:
        """Close all channels of this process that no request uses."""
        if (channels := self._channels.existing()) is not None:
            channels.close_idle()

    def __del__(self) -> None:
        # At its very end, the interpreter sets the globals of modules to None.
        if hasattr(self, "_channels") and os is not None:
            self.close()


def _greet(channel: CallChannel, until: float) -> Reply | SidecarUnavailable:
    try:
        return _exchange(channel, HELLO, until)
    except SidecarUnavailable as error:
        return error


def _exchange(channel: CallChannel, request: Request | None, until: float) -> Reply:
    """Send a request, if there is one, and wait for the next reply."""
    within_s = until - time.monotonic()
    if request is None:
        channel.wait_until(until)
    else:
        channel.send(TRANSACT, request.SerializeToString(), until)
    if (message := channel.receive(until)) is None:
        raise not_answered(within_s, None)
    return channel.frames.reply_in(message)


def _undo(channel: CallChannel, request: Request) -> None:
    """Abort the attempt that an interrupted request has begun: the caller never learns its name."""
    if leaves_attempt(request):
        until = time.monotonic() + UNDO_S
        with contextlib.suppress(AftError, OSError, DecodeError):
            if (abort := undo(request, _exchange(channel, None, until))) is not None:
                _exchange(channel, abort, until)


def _of_sidecar(error: BaseException, is_sent: bool) -> BaseException:
    """Make ``SidecarUnavailable`` of an error of the system, but not of one from a signal handler."""
    # Channels handle the time-outs of their sockets.
    is_of_system = isinstance(error, (DecodeError, OSError)) and not isinstance(error, TimeoutError)
    if not (isinstance(error, Exception) and is_of_system) or is_raised_by_python(error):
        return error
    made = system_error(error, None, is_sent=is_sent)
    made.__cause__ = error
    return made


def explain(error: BaseException, request: Sendable, is_sent: bool) -> BaseException:
    """Give what the caller of a batched request gets for an error of its channel."""
    error = _of_sidecar(error, is_sent)
    return unanswered(error, parsed(request)) if isinstance(error, SidecarUnavailable) else error


def is_stale(error: BaseException) -> bool:
    """Whether a request has found that its connection had ended before."""
    return (
        isinstance(error, SidecarUnavailable)
        and isinstance(error.__cause__, ConnectionError)
        and not error.sent
    )


def _close_idle_in_all() -> None:
    # Not `close`: other exit handlers of the program may still use their clients.
    for transport in list(_open_transports):
        transport.close_idle()


atexit.register(_close_idle_in_all)
