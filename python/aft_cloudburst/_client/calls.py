"""Gives a direct call a timeout and its own response, and logs why the scheduler refuses a call.

The scheduler acknowledges a direct call after it has sent the response. Cloudburst's client waits for
the acknowledgement without a limit, and then takes the next message on its port for the response.
"""

import functools
import logging
import time
from typing import Any, Callable, Optional

import zmq

from .channel import DirectResponse, GenericResponse
from .sockets import replaced

_TIMEOUT_MAX_S = 3600
#: A response that has not come this long after its acknowledgement is lost.
_DELIVERY_MAX_S = 60.0
#: Begins the cause of a refusal that has no number in Cloudburst.
_NOT_RUN = "the call has not run"
_log = logging.getLogger("aft_cloudburst")
#: How long ``call_dag`` waits for a direct response by default. ``None``: until the call has ended.
_default_timeout_s: Optional[float] = None


class _TimeIsOver(Exception):
    """Leaves Cloudburst's ``call_dag``, which expects no timeout of the acknowledgement."""


def set_default_timeout(timeout_s: float) -> None:
    """Let each direct call of this process wait this long, unless the call has a time of its own."""
    global _default_timeout_s
    _default_timeout_s = timeout_s


def with_own_response(original: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap ``call_dag``. The wrapper also takes ``response_timeout``, in seconds."""

    @functools.wraps(original)
    def call_dag(
        connection: Any,
        dname: str,
        arg_map: Any,
        direct_response: bool = False,
        *arguments: Any,
        response_timeout: Optional[float] = None,
        **named: Any,
    ) -> Any:
        if response_timeout is not None and not 0 < response_timeout <= _TIMEOUT_MAX_S:
            raise ValueError(f"response_timeout must be above 0 s, and at most {_TIMEOUT_MAX_S} s")
        timeout_s = (response_timeout or _default_timeout_s) if direct_response else None
        call = _Call(connection.dag_call_sock, dname, timeout_s)
        responses = _Responses(connection.response_sock, call)
        try:
            with replaced(connection, dag_call_sock=call, response_sock=responses):
                return original(connection, dname, arg_map, direct_response, *arguments, **named)
        except _TimeIsOver:
            _log.error("the call of the DAG %r has timed out, but it may still commit", dname)
            return None

    return call_dag


class _Call:
    """Stands in for the socket of calls, and notes the id that the call gets."""

    def __init__(self, socket: Any, dag_name: str, timeout_s: Optional[float]) -> None:
        self._socket = socket
        self._dag_name = dag_name
        self.until = None if timeout_s is None else time.monotonic() + timeout_s
        self.id = ""

    def send(self, call: bytes) -> None:
        # The last call may have timed out or been interrupted, and its acknowledgement may still come.
        self._socket.req_relaxed = self._socket.req_correlate = 1
        self._socket.send(call)

    def recv(self) -> bytes:
        reply: bytes = self._socket.recv() if self.until is None else _receive(self._socket, self.until)
        parsed = GenericResponse.FromString(reply)
        self.id = parsed.response_id
        if parsed.success:
            return reply
        why = parsed.response_id or f"Cloudburst's error {parsed.error}"
        _log.error("the scheduler has refused the call of the DAG %r: %s", self._dag_name, why)
        if why.startswith(_NOT_RUN):
            raise RuntimeError(why)
        return reply


class _Responses:
    """Stands in for the socket of direct responses, and drops those of earlier calls."""

    def __init__(self, socket: Any, call: _Call) -> None:
        self._socket = socket
        self._call = call

    def recv(self) -> bytes:
        until = self._call.until or time.monotonic() + _DELIVERY_MAX_S
        while True:
            response = _receive(self._socket, until)
            # Cloudburst's own executors name no call.
            if DirectResponse.FromString(response).call_id in ("", self._call.id):
                return response


def _receive(socket: Any, until: float) -> bytes:
    # `poll` would also return for a late acknowledgement, which `recv` then skips.
    own_timeout_ms = socket.rcvtimeo
    socket.rcvtimeo = max(0, round((until - time.monotonic()) * 1000))
    try:
        message: bytes = socket.recv()
    except zmq.Again:
        raise _TimeIsOver from None
    finally:
        socket.rcvtimeo = own_timeout_ms
    return message
