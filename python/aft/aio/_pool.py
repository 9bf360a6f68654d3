"""Lends channels to the requests of an asyncio client. Each event loop has channels of its own."""

from __future__ import annotations

import asyncio
import os
import time
import weakref
from typing import TYPE_CHECKING, Any, TypeVar

from aft import _ipc
from aft._ipc import CALL, Endpoint, IpcDir
from aft._limits import KnownLimits
from aft._per_process import keep_inherited
from aft._requests import Request
from aft.aio import _wait
from aft.aio._channels import CallChannel, Channel
from aft.aio._round_trip import RoundTrip
from aft.errors import InvalidRequest

if TYPE_CHECKING:
    from aft.aio._zmq_channels import RequestSockets

R = TypeVar("R")

CHANNELS_MAX = 128
"""How many requests may be in progress at once; each needs a channel. Other requests wait."""


class _Channels:
    """The channels of one event loop in one process."""

    def __init__(self, directory: IpcDir) -> None:
        self.turns = asyncio.Semaphore(CHANNELS_MAX)
        self._loop = asyncio.get_running_loop()
        self._pid = os.getpid()
        self._directory = directory
        self._request_sockets: RequestSockets | None = None
        self._idle: list[Channel] = []
        self._in_use = 0
        self._is_closed = False
        self._all: weakref.WeakSet[Channel] = weakref.WeakSet()
        _channels_of_process.add(self)

    def are_usable_here(self) -> bool:
        """Whether they belong to the running loop and to this process."""
        return self._loop is asyncio.get_running_loop() and self._pid == os.getpid()

    def acquire(self, endpoint: Endpoint) -> Channel:
        """Lend a channel for one request."""
        while self._idle and not self._idle[-1].serves(endpoint):
            self._idle.pop().close()
        channel = self._idle.pop() if self._idle else self._open(endpoint)
        self._in_use += 1
        return channel

    def release(self, channel: Channel, is_reusable: bool) -> None:
        """Take a channel back, or close it."""
        self._in_use -= 1
        if is_reusable:
            self._idle.append(channel)
        else:
            channel.close()
        if self._is_closed:
            self.close()

    def close(self) -> None:
        """Close idle channels now, and the others at the end of their requests.

        A forked process closes only its copies: the sockets belong to its parent.
        """
        if self._pid != os.getpid():
            self.release_after_fork()
            return
        self._is_closed = True
        while self._idle:
            self._idle.pop().close()
        if self._in_use == 0 and self._request_sockets is not None:
            self._request_sockets.close()
            self._request_sockets = None

    def release_after_fork(self) -> None:
        """Release, in a forked process, what would keep the parent's connections open."""
        for channel in list(self._all):
            channel.release_after_fork()
        keep_inherited(self)

    def _open(self, endpoint: Endpoint) -> Channel:
        channel: Channel
        if endpoint.name == CALL:
            channel = CallChannel(self._directory, endpoint)
        else:
            # Only the original AFT needs ZeroMQ, whose import takes long.
            from aft.aio._zmq_channels import RequestSockets, ZmqChannel

            if self._request_sockets is None:
                self._request_sockets = RequestSockets(self._directory)
            channel = ZmqChannel(self._directory, self._request_sockets)
        self._all.add(channel)
        return channel


_channels_of_process: weakref.WeakSet[_Channels] = weakref.WeakSet()


def _release_all_after_fork() -> None:
    for channels in list(_channels_of_process):
        channels.release_after_fork()


os.register_at_fork(after_in_child=_release_all_after_fork)


class AsyncPool:
    """The channels of one client. Another event loop or process gets channels of its own."""

    def __init__(self, directory: IpcDir) -> None:
        self._directory = directory
        self._is_closed = False
        self._limits = KnownLimits()
        self._channels: _Channels | None = None

    @property
    def address(self) -> str:
        """The IPC directory."""
        return self._directory.path

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle without the channels: the receiver opens its own."""
        return type(self), (self._directory,)

    async def ask(self, request: Request[R], within_s: float) -> R:
        """Send a request and wait for the answer."""
        channels = self._current()
        until = time.monotonic() + within_s
        if not await _wait.acquire(channels.turns, until):
            why = f"{CHANNELS_MAX} other requests were under way for {within_s:.3g} s"
            raise _ipc.not_sent(why, request.transaction_id)
        try:
            answer = await self._ask(channels, request, until)
        finally:
            channels.turns.release()
        if answer is None:
            raise _ipc.not_answered(within_s, request.transaction_id)
        return answer

    async def _ask(self, channels: _Channels, request: Request[R], until: float) -> R | None:
        round_trip = RoundTrip(request, until)
        with round_trip.explained_errors():
            endpoint = self._directory.endpoint(request)
            channel = channels.acquire(endpoint)
            try:
                return await round_trip.run(channel, endpoint, self._limits)
            finally:
                # A late answer must not reach another request.
                channels.release(channel, is_reusable=round_trip.is_complete)

    def close(self) -> None:
        """Accept no more requests. Requests in progress are answered, then their sockets are closed."""
        self._is_closed = True
        if self._channels is not None:
            self._channels.close()
            self._channels = None

    def __del__(self) -> None:
        if getattr(self, "_channels", None) is not None:
            self.close()

    def _current(self) -> _Channels:
        if self._is_closed:
            raise InvalidRequest("the client is closed")
        if self._channels is not None and not self._channels.are_usable_here():
            self._channels.close()
            self._channels = None
        if self._channels is None:
            self._channels = _Channels(self._directory)
        return self._channels
