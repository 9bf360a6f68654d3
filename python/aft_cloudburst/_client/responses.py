"""Keeps a client from taking a late direct response for that of another call.

Cloudburst's client waits one second, and then takes the next message on its port for the next call.
"""

import functools
import logging
import time
from typing import Any, Callable, Optional

import zmq

from .._protocol import wire
from .._protocol.output_keys import REFUSAL

_TIMEOUT_MAX_S = 3600
#: Cloudburst's numbers for the refusals of a call.
_REASONS = {
    4: "it knows no DAG of this name; deploy it, or register it (again after each restart)",
    5: "no executor has one of the DAG's functions; the call has not started, so you can repeat it",
}
_log = logging.getLogger("aft_cloudburst")
#: How long ``call_dag`` waits for a direct response by default. ``None``: as long as Cloudburst does.
_default_timeout_s: Optional[float] = None


def set_default_timeout(timeout_s: float) -> None:
    """Let each ``call_dag`` of this process wait this long, unless the call has a time of its own."""
    global _default_timeout_s
    _default_timeout_s = timeout_s


def with_own_response(module: Any, original: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap ``call_dag`` of Cloudburst's client, so that it skips the responses of other calls.

    The wrapper also takes ``response_timeout``: how many seconds it waits for a direct response.
    """

    @functools.wraps(original)
    def call_dag(connection: Any, *arguments: Any, **named: Any) -> Any:
        timeout_s = named.pop("response_timeout", None)
        if timeout_s is not None and not 0 < timeout_s <= _TIMEOUT_MAX_S:
            raise ValueError(f"response_timeout must be above 0 s, and at most {_TIMEOUT_MAX_S} s")
        dag_name = arguments[0] if arguments else named.get("dname")
        scheduler = _Scheduler(connection.dag_call_sock, module.GenericResponse, dag_name)
        responses = _Responses(connection.response_sock, scheduler, timeout_s or _default_timeout_s)
        connection.dag_call_sock, connection.response_sock = scheduler, responses
        try:
            return original(connection, *arguments, **named)
        finally:
            connection.dag_call_sock, connection.response_sock = scheduler.socket, responses.socket

    return call_dag


class _Scheduler:
    """Stands in for the socket to the scheduler, and notes the id that the call gets."""

    def __init__(self, socket: Any, response_class: Any, dag_name: Any) -> None:
        self.socket = socket
        self._dag_name = dag_name
        self._response_class = response_class
        self.call_id = ""

    def send(self, call: bytes) -> None:
        self.socket.send(call)

    def recv(self) -> bytes:
        response: bytes = self.socket.recv()
        parsed = self._response_class.FromString(response)
        self.call_id = parsed.response_id
        if parsed.success:
            return response
        # Cloudburst's own error has only a number.
        why = parsed.response_id or _REASONS.get(parsed.error, f"Cloudburst's error {parsed.error}")
        _log.error("the scheduler has refused the call of the DAG %r: %s", self._dag_name, why)
        if parsed.response_id.startswith(REFUSAL):
            raise RuntimeError(parsed.response_id)
        return response


class _Responses:
    """Stands in for the socket of direct responses."""

    def __init__(self, socket: Any, scheduler: _Scheduler, timeout_s: Optional[float]) -> None:
        self.socket = socket
        self._scheduler = scheduler
        self._timeout_s = timeout_s

    def recv(self) -> bytes:
        """Wait for the call's response. Raises ``zmq.Again`` when the time is over."""
        began = time.monotonic()
        if self._timeout_s is None:
            first: bytes = self.socket.recv()
            if self._is_own(first):
                return first
        own_ms = self._timeout_s and round(self._timeout_s * 1000)
        timeout_ms = self.socket.getsockopt(zmq.RCVTIMEO) if own_ms is None else int(own_ms)
        while True:
            left_ms = max(0, timeout_ms - round((time.monotonic() - began) * 1000))
            if not self.socket.poll(None if timeout_ms < 0 else left_ms):
                raise zmq.Again(zmq.EAGAIN)
            response: bytes = self.socket.recv()
            if self._is_own(response):
                return response

    def _is_own(self, response: bytes) -> bool:
        # An executor without the adapter names no call.
        return wire.Note.FromString(response).text in ("", self._scheduler.call_id)
