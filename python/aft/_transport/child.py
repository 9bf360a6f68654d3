"""Carries requests to a sidecar of `aft.start`, and starts it again when it is gone."""

from __future__ import annotations

import os
import threading
import time
from typing import Any

from aft import _started
from aft._child import Child
from aft._process import PerProcess
from aft._protocol.encoding import Sendable
from aft._protocol.flow import Reply
from aft._transport.call_channel import CallChannel
from aft._transport.directory import CALL, Endpoint, IpcDir
from aft._transport.failures import not_sent
from aft._transport.local import Channels, LocalTransport, explain
from aft.errors import AftError, InvalidRequest, SidecarUnavailable

DYING_PAUSES_S = (0.0, 0.005, 0.02, 0.1, 0.5)
"""The pauses before the repetitions of a request that a dying child has not read, in seconds."""

HINT = "the sidecar of aft.start logs to the standard error; if it has ended, the next request starts it"


class ChildTransport(LocalTransport):
    """Looks for the sidecar before each new connection. Any process that has the client may start it."""

    def __init__(self, directory: IpcDir, child: Child, *, owns_child: bool = True) -> None:
        super().__init__(directory)
        self.child = child
        self._owns_child = owns_child
        self._starting = PerProcess(threading.RLock)

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle with the URL: the receiver starts a sidecar if it finds none."""
        return ChildTransport, (self.directory, self.child)

    def another(self) -> ChildTransport:
        other = ChildTransport(self.directory, self.child, owns_child=False)
        other._starting = self._starting
        return other

    def transact(self, request: Sendable, within_s: float) -> Reply:
        try:
            return LocalTransport.transact(self, request, within_s)
        except SidecarUnavailable as error:
            if not self.may_repeat_after(error):
                raise
            failure = error
        # A killed process keeps its sockets for a moment, so it can still seem to serve.
        until = time.monotonic() + within_s
        for pause_s in DYING_PAUSES_S:
            if (left_s := until - time.monotonic() - pause_s) <= 0:
                break
            time.sleep(pause_s)
            try:
                return LocalTransport.transact(self, request, left_s)
            except SidecarUnavailable as error:
                if not self.may_repeat_after(error):
                    raise
        raise failure

    def may_repeat_after(self, error: SidecarUnavailable) -> bool:
        """Whether the child has ended without reading a request. Also gives the error a fitting hint."""
        if error.hint == SidecarUnavailable.hint:
            error.hint = HINT
        has_failed_to_start = isinstance(error.__cause__, AftError)
        return error.is_restart and not (error.sent or has_failed_to_start or self.is_closed)

    def endpoint(self) -> Endpoint | None:
        """Give ``None`` if the sidecar is gone. An event loop then leaves the request to a thread."""
        return super().endpoint() if self.is_closed or self._is_served() else None

    def _is_served(self) -> bool:
        return self.directory.why_unreachable(CALL) is None

    def _connect(self, channels: Channels, request: Sendable, until: float) -> CallChannel:
        if self.is_closed:
            raise InvalidRequest("the client is closed")
        try:
            if not self._is_served():
                self._restart(until)
        except AftError as error:
            # Not the child's own error, which says that nothing took effect: this may repeat a commit.
            away = not_sent(f"the sidecar has ended, and does not start again: {error.message}", None)
            away.is_restart, away.hint = True, error.hint
            raise explain(away, request, is_sent=False) from error
        return super()._connect(channels, request, until)

    def _restart(self, until: float) -> None:
        starting = self._starting.get()
        if not starting.acquire(timeout=max(until - time.monotonic(), 0)):
            raise not_sent("another thread still waits for its start", None)
        try:
            if not self._is_served():
                # A worker that has changed its user needs a directory of its own.
                path = self.directory.path
                is_ours = os.access(os.path.dirname(path), os.W_OK)
                self.child.launch(path if is_ours else None, is_first=False)
                self.directory.path = os.path.realpath(self.child.wait_until_ready())
        finally:
            starting.release()

    def close(self) -> None:
        super().close()
        if self._owns_child:
            _started.note_close(self)
            self.child.end()

    def __del__(self) -> None:
        # Other transports may share the child, which ends with the last of them.
        self._owns_child = False
        super().__del__()
