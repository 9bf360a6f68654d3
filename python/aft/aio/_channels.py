"""Channels to the sidecar. A channel carries one request at a time, and its answer.

A sidecar with the socket ``call`` takes all requests there, and answers on the same connection. The
channels to the original AFT are in `aft.aio._zmq_channels`.

All waiting is in `aft.aio._wait`.
"""

from __future__ import annotations

import asyncio
import os
import socket
import sys
import time
from abc import ABC, abstractmethod
from typing import Any

from aft import _ipc
from aft._framing import REQUEST_NUMBERS, AnswerBuffer
from aft._ipc import CALL, Endpoint, IpcDir
from aft._requests import Request
from aft.aio import _wait

CONNECT_RETRY_S = 0.002
"""Pause before the next try to connect while the sidecar's queue of connections is full, in seconds."""


class Channel(ABC):
    """Carries one request at a time, and its answer."""

    @abstractmethod
    def serves(self, endpoint: Endpoint) -> bool:
        """Whether requests to this socket of the sidecar can use the channel."""

    @abstractmethod
    async def send(self, request: Request[Any], endpoint: Endpoint, until: float) -> None:
        """Send a request. ``SidecarUnavailable`` means that the sidecar has not received the request."""

    @abstractmethod
    async def receive(self, request: Request[Any], until: float) -> bytes | None:
        """Wait for a message; ``None`` if none arrives in time. Raises if none can arrive any more."""

    @abstractmethod
    def close(self) -> None:
        """Close the channel's socket."""

    @abstractmethod
    def release_after_fork(self) -> None:
        """Release, in a forked process, what would keep the parent's connection open."""


class CallChannel(Channel):
    """A connection to the socket ``call``, for requests and their answers."""

    def __init__(self, directory: IpcDir, endpoint: Endpoint) -> None:
        self._directory = directory
        self._endpoint = endpoint
        self._connection: socket.socket | None = None
        self._answers = AnswerBuffer()
        self._number = 0
        self._pid = os.getpid()

    def serves(self, endpoint: Endpoint) -> bool:
        return endpoint == self._endpoint

    async def send(self, request: Request[Any], endpoint: Endpoint, until: float) -> None:
        self._leave_to_parent()
        self._number = (self._number + 1) % REQUEST_NUMBERS
        try:
            connection = self._connection or await self._connect(until)
            await _wait.send_all(connection, request.framed(self._number), until)
        except OSError as error:
            if _ipc.is_from_signal_handler(error, until):
                raise
            # The sidecar has received a part of the request at most, and ignores that part.
            self.close()
            raise self._directory.send_error(error, request.transaction_id) from error

    async def _connect(self, until: float) -> socket.socket:
        connection = self._connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        connection.setblocking(False)
        while True:
            try:
                connection.connect(self._directory.path_of(CALL))
            except BlockingIOError:
                # The sidecar's queue of new connections is full.
                if time.monotonic() > until:
                    raise TimeoutError from None
                await asyncio.sleep(CONNECT_RETRY_S)
            else:
                return connection

    async def receive(self, request: Request[Any], until: float) -> bytes | None:
        while True:
            answer = self._answers.take()
            if answer is None:
                if not await self._read(request, until):
                    return None
            elif answer[0] == self._number:
                return answer[1]

    async def _read(self, request: Request[Any], until: float) -> bool:
        self._leave_to_parent()
        if self._connection is None:
            return False
        try:
            data = await _wait.receive_some(self._connection, self._answers.read_size(), until)
        except ConnectionError as error:
            if _ipc.is_raised_by_python(error):
                raise
            # Linux resets a connection only if the other side leaves bytes unread. Those are the end of
            # this request, since the channel carries one request at a time.
            is_unread = isinstance(error, ConnectionResetError) and sys.platform == "linux"
            raise self._directory.ended(request.transaction_id, is_read=not is_unread) from None
        if data is None:
            return False
        if not data:
            raise self._directory.ended(request.transaction_id)
        self._answers.feed(data)
        return True

    def _leave_to_parent(self) -> None:
        """Notice a fork during a request: the answers on the connection belong to the parent."""
        if self._pid != os.getpid():
            self._pid = os.getpid()
            self.release_after_fork()

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
        self._connection, self._answers = None, AnswerBuffer()

    def release_after_fork(self) -> None:
        # This closes the forked process's copy. The parent's connection stays open.
        self.close()
