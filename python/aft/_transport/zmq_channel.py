"""The ZeroMQ sockets of the original AFT: one for each kind of step, and one for the answers."""

from __future__ import annotations

import contextlib
import os
import threading
import time
from typing import TYPE_CHECKING, Any

from aft._older.kinds import ORIGINAL_KINDS, Kind
from aft._transport.directory import CALL, Endpoint, IpcDir
from aft._transport.failures import not_sent

if TYPE_CHECKING:
    from aft._older.steps import SingleStep

_open_step_sockets: set[StepSockets] = set()
"""Keeps ZeroMQ from the garbage collector, which could end a context before its sockets, and hang."""

CONNECT_GRACE_S = 0.05
"""Time for a new ZeroMQ connection, in seconds. Then the client checks whether a sidecar listens."""


LIVENESS_CHECK_S = 0.2
"""Interval of the checks whether the sidecar still runs, while a request waits, in seconds."""


_SOCKET_MODE = 0o660
"""The sidecar may run as another user of the same group, and must be able to connect."""


class ZmqChannel:
    """A ZeroMQ socket for answers. All channels of a client share its sockets for steps."""

    def __init__(self, directory: IpcDir, sockets: StepSockets) -> None:
        self._directory, self._sockets, self._zmq = directory, sockets, sockets.zmq
        self._path, self._pid = directory.new_reply_path(), os.getpid()
        self._endpoint: Endpoint | None = None
        self._socket = sockets.context.socket(self._zmq.PULL)
        sockets.for_answers.add(self._socket)
        self._socket.linger = 0
        try:
            self._socket.bind(f"ipc://{self._path}")
            os.chmod(self._path, _SOCKET_MODE)
        except (self._zmq.ZMQError, OSError) as error:
            self.close()
            why = directory.why_unusable() or f"no socket for answers can be made: {error}"
            raise not_sent(why, None) from error

    def serves(self, endpoint: Endpoint) -> bool:
        """Whether steps can use the channel. Somebody may have emptied the directory."""
        return endpoint.name != CALL and os.path.exists(self._path)

    def send_step(self, request: SingleStep[Any], endpoint: Endpoint, until: float) -> None:
        """Send a step. ``SidecarUnavailable`` means that the sidecar has not received the step."""
        self._endpoint = endpoint
        self._sockets.send(request.kind, request.encode(f"ipc://{self._path}"), until)

    def wait_until(self, until: float) -> None:
        """Do nothing: each `receive` sets its own wait."""

    def receive(self, until: float) -> bytes | None:
        """Wait for a message; ``None`` if none arrives in time. Raises if none can arrive any more."""
        while (now := time.monotonic()) < until:
            self._socket.rcvtimeo = _left_ms(min(until, now + LIVENESS_CHECK_S))
            with contextlib.suppress(self._zmq.Again):
                return bytes(self._socket.recv())
            if self._endpoint is not None and self._directory.is_gone(self._endpoint):
                raise self._directory.ended(None)
        return None

    def close(self) -> None:
        """Close the socket and remove its file. Does nothing in a forked process."""
        if self._pid == os.getpid():
            self._socket.close()
            self._sockets.for_answers.discard(self._socket)
            with contextlib.suppress(FileNotFoundError):
                os.unlink(self._path)

    def release_after_fork(self) -> None:
        """Do nothing: a forked process must not touch its parent's ZeroMQ sockets."""


class StepSockets:
    """One ZeroMQ socket for each kind of step."""

    def __init__(self, directory: IpcDir) -> None:
        # Only the original AFT needs ZeroMQ, whose import takes long.
        import zmq

        self.zmq: Any = zmq
        self.context: Any = zmq.Context()
        self.context.set(zmq.MAX_SOCKETS, self.context.get(zmq.SOCKET_LIMIT))
        self._directory = directory
        self._sockets: dict[Kind, Any] = {}
        # A signal handler may use the client while the interrupted thread holds a lock.
        self._locks = {kind: threading.RLock() for kind in ORIGINAL_KINDS}
        self.for_answers: set[Any] = set()
        _open_step_sockets.add(self)

    def send(self, kind: Kind, message: bytes, until: float) -> None:
        """Send a step, or raise ``SidecarUnavailable``."""
        why: str | None = None
        if not self._locks[kind].acquire(timeout=max(until - time.monotonic(), 0)):
            raise not_sent("the sidecar takes no requests", None)
        try:
            push = self._sockets.get(kind) or self._sockets.setdefault(kind, self._open(kind))
            if self._send(push, message, min(until, time.monotonic() + CONNECT_GRACE_S)):
                return
            why = self._directory.why_unreachable(kind.value)
            if why is None and self._send(push, message, until):
                return
        except self.zmq.ZMQError as error:
            why = f"the request cannot be sent: {error}"
        finally:
            self._locks[kind].release()
        raise self._directory.absent(why or "the sidecar takes no requests", None)

    def _open(self, kind: Kind) -> Any:
        push = self.context.socket(self.zmq.PUSH)
        # Steps must not wait in the socket: a sidecar that starts later would serve them unexpectedly.
        push.linger, push.immediate, push.reconnect_ivl, push.reconnect_ivl_max = 0, 1, 20, 500
        push.connect(f"ipc://{self._directory.path_of(kind.value)}")
        return push

    def _send(self, push: Any, message: bytes, until: float) -> bool:
        while True:
            with contextlib.suppress(self.zmq.Again):
                push.send(message, self.zmq.NOBLOCK)
                return True
            if not push.poll(_left_ms(until), self.zmq.POLLOUT):
                return False

    def close(self) -> None:
        """Close all sockets. No step may be in progress."""
        for one in (*self._sockets.values(), *self.for_answers):
            one.close()
        self.context.term()
        _open_step_sockets.discard(self)


def _left_ms(until: float) -> int:
    """Round the rest of a wait up to milliseconds, so that its end is not a busy loop."""
    return max(0, int((until - time.monotonic()) * 1000 + 0.999))
