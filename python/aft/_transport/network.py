"""Carries the requests of a blocking client over gRPC or HTTP, for any number of threads."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, TypeVar

from google.protobuf.message import DecodeError

from aft._process import PerProcess
from aft._protocol.encoding import Sendable, parsed, serialized
from aft._protocol.flow import NeedsId, Reply
from aft._protocol.replies import is_anonymous_write, refusal, unanswered
from aft._protocol.sidecar import too_large
from aft._transport.driver import HELLO, Transport
from aft._transport.grpc_service import GrpcService
from aft._transport.http_service import HttpService
from aft._transport.service import Refused, Service, Unanswered
from aft._transport.targets import Remote
from aft.errors import InvalidRequest, SidecarUnavailable

T = TypeVar("T")

_BEFORE_TRANSACTIONS = (
    "UNAUTHENTICATED",
    "FORBIDDEN",
    "INVALID",
    "TOO_LARGE",
    "OVERLOADED",
    "UNSUPPORTED",
)
"""With these codes, the port itself has refused a request, and the request has had no effect."""

_TIMER_SLACK_S = 0.01
"""A time-out of gRPC can end this much before its deadline, in seconds."""


class NetworkTransport(Transport):
    """The connections of one client. A forked process makes connections of its own."""

    def __init__(self, remote: Remote) -> None:
        super().__init__()
        self._remote, self._address = remote, remote.name
        kind = HttpService if remote.scheme.startswith("http") else GrpcService
        #: The service, and an entry for each request in progress. A signal handler may use both.
        self._connected: PerProcess[tuple[Service, set[object]]] = PerProcess(
            lambda: (kind(remote), set()), lambda connected: connected[0].release_after_fork()
        )
        self._is_closed = False
        # Refuses unusable credentials now.
        self._connected.get()

    @property
    def address(self) -> str:
        return self._address

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle without the connections: the receiver opens its own."""
        return type(self), (self._remote,)

    def another(self) -> NetworkTransport:
        other = NetworkTransport(self._remote)
        # This saves the greeting.
        other.has_answered = self.has_answered
        other.limits = self.limits
        return other

    def interrupt(self) -> None:
        self._connected.get()[0].interrupt()

    def transact(self, request: Sendable, within_s: float) -> Reply:
        if is_anonymous_write(parsed(request)):
            raise NeedsId
        until, reply = time.monotonic() + within_s, None
        try:
            if self.limits is None:
                reply = self._use(lambda service: self._greet(service, until), until, is_sent=False)
            if reply is None:
                reply = self._use(
                    lambda service: self._send(service, request, until), until, is_sent=True
                )
        except SidecarUnavailable as error:
            raise unanswered(error, parsed(request)) from None
        return reply

    def _greet(self, service: Service, until: float) -> Reply | None:
        """Ask for the limits. Returns the reply only if it is a refusal."""
        reply = self._send(service, HELLO, until)
        if not reply.HasField("limits"):
            return reply
        self.note_greeting(reply)
        return None

    def _send(self, service: Service, request: Sendable, until: float) -> Reply:
        message, limits = bytes(serialized(request)), self.limits
        if limits is not None and len(message) > limits.message_bytes_max:
            return too_large(len(message), limits)
        try:
            return service.transact(message, until)
        except Refused as refused:
            if refused.code not in _BEFORE_TRANSACTIONS:
                raise
            return refusal(refused.code, "", refused.detail)

    def _use(self, call: Callable[[Service], T], until: float, is_sent: bool) -> T:
        """Make a call of the service. ``is_sent`` says whether it carries the caller's own request."""
        (service, running), this = self._connected.get(), object()
        try:
            running.add(this)
            if self._is_closed:
                raise InvalidRequest("the client is closed")
            result = call(service)
            self.has_answered = True
            return result
        except Refused as refused:
            raise self._error(refused, is_sent) from None
        except DecodeError as error:
            raise self._unavailable(f"sent a reply that cannot be read: {error}", is_sent) from None
        except Unanswered as silence:
            # The next sidecar at this address may have another version and other limits.
            self.limits = None
            gone = self._unavailable(str(silence), is_sent and silence.is_sent)
            # A sidecar that has ended refuses or closes connections. Silence has other causes.
            gone.is_restart = self.has_answered and time.monotonic() < until - _TIMER_SLACK_S
            raise gone from None
        finally:
            running.discard(this)
            if self._is_closed:
                self.close()

    def _error(self, refused: Refused, is_sent: bool) -> SidecarUnavailable:
        error = self._unavailable(f"answers {refused.code}: {refused.detail}", is_sent)
        # The ports of a sidecar stay open a little longer than its node works.
        error.is_restart = refused.code == "SIDECAR_UNAVAILABLE"
        return error

    def _unavailable(self, why: str, is_sent: bool) -> SidecarUnavailable:
        error = SidecarUnavailable(f"the sidecar at {self._remote} {why}", None, is_sent)
        error.hint = "check the URL and the credentials, and that the sidecar runs with --grpc or --http"
        return error

    def close(self) -> None:
        self._is_closed = True
        connected = self._connected.existing()
        if connected is not None and not connected[1]:
            connected[0].close()

    def __del__(self) -> None:
        # At its very end, the interpreter sets the globals of modules to None.
        if hasattr(self, "_connected") and PerProcess is not None:
            self.close()
