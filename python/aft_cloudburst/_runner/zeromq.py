"""The sidecar's ZeroMQ socket ``next``. It shows no end of a connection, so requests are repeated."""

import contextlib
import os
import socket
import stat
import struct
import time
from typing import List, Optional

import zmq

from .._protocol.interruptions import suppress_own
from .._sidecar.zeromq import bind_replies, new_reply_path
from .transport import RETRY_S, CannotServe, Exchange, Transport

_NUMBER = struct.Struct(">I")
_SILENCE_MS = 1000
_SILENCE_MS_MAX = 64_000
#: A paused sidecar must not make the repetitions pile up.
_QUEUED_MAX = 4


class ZeromqTransport(Transport):
    """Keeps its socket for replies bound, because the sidecar probes that to see the executor live."""

    def __init__(self, ipc_dir: str) -> None:
        super().__init__(os.path.join(ipc_dir, "next"))
        self._reply_path = new_reply_path(ipc_dir)
        if len(os.fsencode(self._reply_path)) > zmq.IPC_PATH_MAX_LEN:
            raise CannotServe(
                f"{ipc_dir} is too long for ZeroMQ; use --transport call, or a shorter path"
            )
        address = os.fsencode(f"ipc://{self._reply_path}")
        self._reply_address = bytes([len(address)]) + address
        context = zmq.Context()
        self._requests = context.socket(zmq.PUSH)
        self._replies = context.socket(zmq.PULL)
        self._requests.linger = self._replies.linger = 0
        # Without this option, a restarted sidecar would get all repetitions since the last one ended.
        self._requests.immediate = 1
        self._requests.sndhwm = _QUEUED_MAX
        self._poller = zmq.Poller()
        self._poller.register(self._replies, zmq.POLLIN)
        #: The file descriptors that listen at the reply address.
        self._listeners: List[int] = []
        self._bind()
        self._requests.connect(f"ipc://{self._path}")

    def complete(self, exchange: Exchange) -> bytes:
        number = _NUMBER.pack(self._number_of(exchange))
        silence_ms = _SILENCE_MS
        if not exchange.sent:
            self._send(number, exchange.message)
            exchange.sent.append(len(exchange.message))
        while not exchange.received:
            # If an interruption drops the reply, a repetition fetches it again.
            reply = self._receive(number, silence_ms)
            if reply is not None:
                exchange.received.append(reply)
                break
            self._bind()
            self._send(number, exchange.repetition() if exchange.repetition else exchange.message)
            if exchange.is_large:
                silence_ms = min(2 * silence_ms, _SILENCE_MS_MAX)
        self._has_said_waiting = False
        return exchange.received[0]

    def leave_to_parent(self) -> None:
        # The numbers stay taken, because ZeroMQ's objects may close them later.
        with open(os.devnull) as nothing:
            while self._listeners:
                os.dup2(nothing.fileno(), self._listeners.pop(), inheritable=False)

    def close(self) -> None:
        with contextlib.suppress(OSError):
            os.unlink(self._reply_path)

    def _send(self, number: bytes, message: bytes) -> None:
        frame = b"".join((number, self._reply_address, message))
        while True:
            try:
                self._requests.send(frame, zmq.DONTWAIT)
                return
            except zmq.Again:
                pass
            if not self._requests.poll(_SILENCE_MS, zmq.POLLOUT):
                self._say_waiting("none takes requests there")

    def _receive(self, number: bytes, silence_ms: int) -> Optional[bytes]:
        while self._poller.poll(silence_ms):
            reply: bytes = self._replies.recv()
            if reply.startswith(number):
                return reply[_NUMBER.size :]
        return None

    def _bind(self) -> None:
        """Bind the socket for replies, also again if a restart has emptied the sidecar's directory."""
        while not os.path.exists(self._reply_path):
            try:
                bind_replies(self._replies, self._reply_path)
                self._listeners = _sockets_at(self._reply_path)
            except (zmq.ZMQError, FileNotFoundError) as error:
                self._say_waiting(error)
                time.sleep(RETRY_S)


def _sockets_at(path: str) -> List[int]:
    """Find the file descriptors that listen at a path. ZeroMQ does not tell them."""
    found = []
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        # A descriptor may have been closed since the listing.
        with suppress_own(OSError):
            if stat.S_ISSOCK(os.fstat(descriptor).st_mode) and _listens_at(descriptor, path):
                found.append(descriptor)
    return found


def _listens_at(descriptor: int, path: str) -> bool:
    with socket.fromfd(descriptor, socket.AF_UNIX, socket.SOCK_STREAM) as copy:
        is_listening = copy.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
        return bool(is_listening and copy.getsockname() == path)
