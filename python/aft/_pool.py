"""Lends channels to the requests of a blocking client, for any number of threads.

The sidecar limits the connections of all processes together. So the pool bounds the channels of a
client, and closes most of them when they are idle.
"""

from __future__ import annotations

import atexit
import contextlib
import os
import threading
import time
import weakref
from typing import TYPE_CHECKING, Any, TypeVar

from aft import _ipc
from aft._channels import CallChannel, Channel
from aft._ipc import CALL, Endpoint, IpcDir
from aft._limits import KnownLimits
from aft._per_process import PerProcess
from aft._requests import Request
from aft._round_trip import RoundTrip
from aft.errors import InvalidRequest

if TYPE_CHECKING:
    from aft._zmq_channels import RequestSockets

R = TypeVar("R")

CHANNELS_MAX = 128
"""How many requests may be in progress at once; each needs a channel. Other requests wait."""

IDLE_CHANNELS_MAX = 16
"""How many idle channels stay open."""

POLL_PAUSES_S = (0.0005, 0.02)
"""Pause between two looks for a free channel, in seconds: the first and the longest."""

_open_pools: weakref.WeakSet[Pool] = weakref.WeakSet()


class _Channels:
    """The channels of one client in one process."""

    def __init__(self, directory: IpcDir) -> None:
        self.is_closed = False
        self._directory = directory
        self._pid = os.getpid()
        # A signal handler may use the client while the interrupted thread holds the lock.
        self._lock = threading.RLock()
        self._idle: list[Channel] = []
        #: Weak references: an interruption can lose a channel, which is then closed and not counted.
        self._in_use: weakref.WeakSet[Channel] = weakref.WeakSet()
        self._request_sockets: RequestSockets | None = None

    def close_idle(self) -> None:
        """Close all channels that no request uses."""
        with self._lock:
            self._close_idle()

    def release_after_fork(self) -> None:
        """Release, in a forked process, what would keep the parent's connections open."""
        # Holds the channels in use, whose threads do not exist in this process.
        self._idle += self._in_use
        for channel in self._idle:
            channel.release_after_fork()

    def acquire_in_time(self, endpoint: Endpoint, transaction_id: str | None, until: float) -> Channel:
        """Lend a channel for one request."""
        # Polls instead of waiting for a condition: a signal handler may use the client while the
        # interrupted thread holds the condition's lock.
        pause_s, longest_s = POLL_PAUSES_S
        while (channel := self._acquire(endpoint)) is None:
            if time.monotonic() > until:
                why = f"{CHANNELS_MAX} other requests were under way all the time"
                raise _ipc.not_sent(why, transaction_id)
            time.sleep(pause_s)
            pause_s = min(pause_s * 2, longest_s)
        return channel

    def _acquire(self, endpoint: Endpoint) -> Channel | None:
        with self._lock:
            if self.is_closed:
                raise InvalidRequest("the client is closed")
            if len(self._in_use) >= CHANNELS_MAX:
                return None
            channel = self._take_idle(endpoint) or self._open(endpoint)
            self._in_use.add(channel)
            return channel

    def _take_idle(self, endpoint: Endpoint) -> Channel | None:
        # A signal handler may change the list between any two steps.
        with contextlib.suppress(IndexError):
            while not (channel := self._idle.pop()).serves(endpoint):
                channel.close()
            return channel
        return None

    def _open(self, endpoint: Endpoint) -> Channel:
        if endpoint.name == CALL:
            return CallChannel(self._directory, endpoint)
        # Only the original AFT needs ZeroMQ, whose import takes long.
        from aft._zmq_channels import RequestSockets, ZmqChannel

        if self._request_sockets is None:
            self._request_sockets = RequestSockets(self._directory)
        return ZmqChannel(self._directory, self._request_sockets)

    def release(self, channel: Channel, is_reusable: bool) -> None:
        """Take a channel back, or close it."""
        if self._pid != os.getpid():
            # A signal handler has forked during the request.
            return
        with self._lock:
            self._in_use.discard(channel)
            if is_reusable and len(self._idle) < IDLE_CHANNELS_MAX:
                self._idle.append(channel)
            else:
                channel.close()
            if self.is_closed:
                self._close_idle()

    def _close_idle(self) -> None:
        while self._idle:
            self._idle.pop().close()
        if not self._in_use and self._request_sockets is not None:
            self._request_sockets.close()
            self._request_sockets = None


class Pool:
    """The channels of one client, shared by all threads. A forked process opens channels of its own."""

    def __init__(self, directory: IpcDir) -> None:
        self._directory = directory
        self._is_closed = False
        self._limits = KnownLimits()
        self._channels = PerProcess(lambda: _Channels(directory), _Channels.release_after_fork)
        _open_pools.add(self)

    @property
    def address(self) -> str:
        """The IPC directory."""
        return self._directory.path

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle without the channels: the receiver opens its own."""
        return type(self), (self._directory,)

    def ask(self, request: Request[R], within_s: float) -> R:
        """Send a request and wait for the answer."""
        until = time.monotonic() + within_s
        round_trip, channels = RoundTrip(request, until), self._channels.get()
        if self._is_closed:
            channels.is_closed = True
        with round_trip.explained_errors():
            endpoint = self._directory.endpoint(request)
            channel = channels.acquire_in_time(endpoint, request.transaction_id, until)
            try:
                answer = round_trip.run(channel, endpoint, self._limits)
            finally:
                # A late answer must not reach another request.
                channels.release(channel, is_reusable=round_trip.is_complete)
        if answer is None:
            raise _ipc.not_answered(within_s, request.transaction_id)
        return answer

    def close(self) -> None:
        """Close idle channels now, and the others at the end of their requests."""
        self._is_closed = True
        self.close_idle()

    def close_idle(self) -> None:
        """Close all channels of this process that no request uses."""
        if (channels := self._channels.existing()) is not None:
            channels.is_closed = self._is_closed
            channels.close_idle()

    def __del__(self) -> None:
        if hasattr(self, "_channels"):
            self.close()


def _close_idle_in_all_pools() -> None:
    # Not `close`: other exit handlers of the program may still use their clients.
    for pool in list(_open_pools):
        pool.close_idle()


atexit.register(_close_idle_in_all_pools)
