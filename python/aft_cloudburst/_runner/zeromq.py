"""The sidecar's ZeroMQ socket ``next``. It shows no end of a connection, so requests are repeated."""

import contextlib
import os
import struct
import time
from typing import List, Optional

import zmq

from . import forks, reply_sockets
from .transport import RETRY_S, CannotServe, Exchange, Transport

_NUMBER = struct.Struct(">I")
_SILENCE_MS = 1000
_SILENCE_MS_MAX = 64_000
#: A paused sidecar must not make the repetitions pile up.
_QUEUED_MAX = 4
#: The sidecar may run as another user of the same group.
_REPLY_MODE = 0o660


class ZeromqTransport(Transport):
    """Keeps its socket for replies bound, because the sidecar probes that to see the executor live."""

    def __init__(self, ipc_dir: str, reply_path: str, is_quiet: bool) -> None:
        super().__init__(os.path.join(ipc_dir, "next"), is_quiet)
        self._reply_path = reply_path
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
        self._silence_ms = 0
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
        self._is_waiting = False
        return exchange.received[0]

    def leave_to_parent(self) -> None:
        forks.release(self._listeners)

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
        if silence_ms != self._silence_ms:
            self._replies.rcvtimeo = self._silence_ms = silence_ms
        while True:
            try:
                reply: bytes = self._replies.recv()
            except zmq.Again:
                return None
            if reply.startswith(number):
                return reply[_NUMBER.size :]

    def _bind(self) -> None:
        """Bind the socket for replies, also again if a restart has emptied the sidecar's directory."""
        while not os.path.exists(self._reply_path):
            try:
                reply_sockets.remove_dead(os.path.dirname(self._reply_path))
                self._replies.bind(f"ipc://{self._reply_path}")
                os.chmod(self._reply_path, _REPLY_MODE)
                self._listeners = forks.listeners_at(self._reply_path)
            except (zmq.ZMQError, FileNotFoundError) as error:
                self._say_waiting(error)
                time.sleep(RETRY_S)
