# Generated from aio/_round_trip.py by tools/generate_blocking.py. Do not edit.
"""One request and its answer, on one channel."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from typing import Any, Generic, TypeVar

from aft import _ipc, _wait
from aft._channels import Channel
from aft._ipc import Endpoint
from aft._limits import KnownLimits
from aft._requests import AskLimits, Kind, Limits, Request
from aft.errors import AftError, SidecarUnavailable

Q = TypeVar("Q")
R = TypeVar("R")

UNDO_S = 1.0
"""How long an interrupted start may take to abort the transaction that it began, in seconds."""


class RoundTrip(Generic[R]):
    """Sends a request and receives the answer. Tells what has happened if either fails."""

    def __init__(self, request: Request[R], until: float) -> None:
        self._request = request
        self._until = until
        #: The sidecar may have received the request.
        self._is_sent = False
        #: No answer is outstanding, so another request may use the channel.
        self.is_complete = True

    def run(self, channel: Channel, endpoint: Endpoint, limits: KnownLimits) -> R | None:
        """Send the request and wait for the answer; ``None`` if none arrives in time."""
        try:
            if limits.are_needed(endpoint, self._request):
                answer = self._ask_limits(channel, endpoint)
                if answer is None:
                    return None
                limits.learn(endpoint, answer)
            limits.check(endpoint, self._request)
            return self._exchange(channel, endpoint, self._request, self._until)
        except AftError:
            raise
        except BaseException:
            self._undo(channel, endpoint)
            raise

    @contextlib.contextmanager
    def explained_errors(self) -> Iterator[None]:
        """Raise ``SidecarUnavailable`` for errors of the system, not for those of signal handlers."""
        try:
            yield
        except TimeoutError:
            # Channels handle the time-outs of their sockets. This one comes from a signal handler.
            raise
        except _ipc.socket_errors() as error:
            if _ipc.is_raised_by_python(error):
                raise
            raise _ipc.system_error(
                error, self._request.transaction_id, is_sent=self._is_sent
            ) from error

    def _ask_limits(self, channel: Channel, endpoint: Endpoint) -> Limits | None:
        try:
            answer = self._exchange(channel, endpoint, AskLimits(), self._until)
        except SidecarUnavailable as error:
            # The caller's own request has not left.
            error.sent = False
            raise
        self._is_sent = False
        return answer

    def _exchange(
        self, channel: Channel, endpoint: Endpoint, request: Request[Q], until: float
    ) -> Q | None:
        # Set before the request is sent: an interruption hides how much was sent.
        self._is_sent, self.is_complete = True, False
        try:
            channel.send(request, endpoint, until)
        except SidecarUnavailable:
            self._is_sent, self.is_complete = False, True
            raise
        except _wait.CANCELLED:
            # The task still waited in `send`, so the sidecar has not received the whole request.
            self._is_sent = False
            raise
        return self._receive(channel, request, until)

    def _receive(self, channel: Channel, request: Request[Q], until: float) -> Q | None:
        while (message := channel.receive(request, until)) is not None:
            answer = request.decode(message)
            if answer is not None:
                self.is_complete = True
                return answer
        return None

    def _undo(self, channel: Channel, endpoint: Endpoint) -> None:
        """Abort the transaction that an interrupted start has begun: the caller never learns its id."""
        if not self._is_sent or self.is_complete or self._request.kind is not Kind.START:
            return
        until = time.monotonic() + UNDO_S
        with contextlib.suppress(AftError, *_ipc.socket_errors()):
            answer = self._receive_despite_cancellation(channel, until)
            abort: Request[Any] | None = None if answer is None else self._request.undo(answer)
            if abort is not None:
                self._exchange(channel, endpoint, abort, until)

    def _receive_despite_cancellation(self, channel: Channel, until: float) -> R | None:
        while True:
            with contextlib.suppress(*_wait.CANCELLED):
                return self._receive(channel, self._request, until)
