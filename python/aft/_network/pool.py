"""Carries the requests of a blocking client to a sidecar on any machine, for any number of threads."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, TypeVar

from aft._effects import NeedsTransaction
from aft._network.answers import answer
from aft._network.service import REQUEST_HEADERS, Refused, Service, Unanswered
from aft._network.target import Remote
from aft._per_process import PerProcess
from aft._requests import Kind, Limits, Request
from aft.errors import AccessDenied, AftError, InvalidRequest, SidecarUnavailable, Unsupported

R = TypeVar("R")

_TIMER_SLACK_S = 0.01
"""A time-out of gRPC can end this much before its deadline, in seconds."""


class _Connected:
    """The connections of one client in one process."""

    def __init__(self, service: Service) -> None:
        self.service = service
        #: An entry for each request in progress. No lock: a signal handler may use the client, too.
        self.running: set[object] = set()

    def release_after_fork(self) -> None:
        """Leave the parent's connections to the parent."""
        self.service.release_after_fork()


class NetworkPool:
    """The connections of one client. A forked process makes connections of its own."""

    def __init__(self, remote: Remote) -> None:
        self._remote = remote
        self.address = remote.name
        new_service = _service_for(remote)
        self._connected = PerProcess(
            lambda: _Connected(new_service(remote)), _Connected.release_after_fork
        )
        self._is_closed = False
        self._limits: Limits | None = None
        #: A sidecar has answered at this address, so the client waits for it when it is gone.
        self._has_answered = False
        # Refuses unusable credentials now.
        self._connected.get()

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle without the connections: the receiver opens its own."""
        return type(self), (self._remote,)

    def ask(self, request: Request[R], within_s: float) -> R:
        """Send a request and wait for the answer."""
        until, this, is_sent = time.monotonic() + within_s, object(), False
        connected = self._connected.get()
        headers = {"traceparent": request.traceparent, "aft-branch": request.branch}
        outer = REQUEST_HEADERS.set(tuple((name, str(text)) for name, text in headers.items() if text))
        try:
            connected.running.add(this)
            if self._is_closed:
                raise InvalidRequest("the client is closed")
            if request.is_autocommit_write:
                raise NeedsTransaction
            self._check_limits(connected.service, request, until)
            is_sent = True
            result: R = answer(connected.service, request, until)
            self._has_answered = True
            return result
        except Refused as refused:
            raise self._error(request, refused, is_sent) from None
        except Unanswered as unanswered:
            # The next sidecar at this address may have other limits.
            self._limits = None
            error = self._unavailable(request, str(unanswered), is_sent and unanswered.is_sent)
            # A sidecar that has ended refuses or closes connections. Silence has other causes.
            error.is_restart = self._has_answered and time.monotonic() < until - _TIMER_SLACK_S
            raise error from None
        finally:
            REQUEST_HEADERS.reset(outer)
            connected.running.discard(this)
            if self._is_closed:
                self.close()

    def close(self) -> None:
        """Accept no more requests. Close the connections when all requests have ended."""
        self._is_closed = True
        connected = self._connected.existing()
        if connected is not None and not connected.running:
            connected.service.close()

    def _check_limits(self, service: Service, request: Request[Any], until: float) -> None:
        if request.needs_limits:
            limits = self._limits = self._limits or service.limits(until)
            request.check_limits(limits)

    def _error(self, request: Request[Any], refused: Refused, is_sent: bool) -> AftError:
        why = f"answers {refused.code}: {refused.detail}"
        if refused.code == "UNSUPPORTED":
            return Unsupported(refused.detail, request.transaction_id)
        if refused.code not in {"UNAUTHENTICATED", "FORBIDDEN"}:
            error = self._unavailable(request, why, is_sent)
            # The ports of a sidecar stay open a little longer than its node works.
            error.is_restart = refused.code == "SIDECAR_UNAVAILABLE"
            return error
        if request.kind in {Kind.COMMIT, Kind.ABORT}:
            # An earlier copy of the commit may have taken effect, so this must not end its repetition.
            return self._unavailable(request, why, is_sent=False)
        denied = AccessDenied(refused.detail, request.transaction_id)
        denied.code = refused.code
        return denied

    def _unavailable(self, request: Request[Any], why: str, is_sent: bool) -> SidecarUnavailable:
        why = f"the sidecar at {self._remote} {why}"
        error = SidecarUnavailable(why, request.transaction_id, is_sent)
        error.hint = "check the URL and the credentials, and that the sidecar runs with --grpc or --http"
        return error

    def __del__(self) -> None:
        if hasattr(self, "_connected"):
            self.close()


def _service_for(remote: Remote) -> Callable[[Remote], Service]:
    # Imported late: both libraries take longer to load than the rest of this package.
    if remote.scheme.startswith("http"):
        from aft._network.over_http import HttpService

        return HttpService
    try:
        from aft._network.over_grpc import GrpcService
    except ImportError as error:
        why = f"{remote} needs the package grpcio: install it, or use the sidecar's --http ({error})"
        raise InvalidRequest(why) from error
    return GrpcService
