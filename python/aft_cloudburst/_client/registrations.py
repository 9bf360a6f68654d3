"""Records the client's Python in a registered function, and logs why the scheduler refuses a DAG."""

import functools
import logging
from typing import Any, Callable

from .._code.client import with_python
from .channel import Function, GenericResponse
from .sockets import replaced

_log = logging.getLogger("aft_cloudburst")


def recording_python(original: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap ``register``, so that an executor can refuse the bytecode of another Python."""
    return _with_socket("func_create_sock", _Recording, original)


def logging_refusals(socket_name: str, original: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a method that uses the socket with this name, and that returns only an error's number."""
    return _with_socket(socket_name, _Logging, original)


def _with_socket(
    socket_name: str, wrap: Callable[[Any], Any], original: Callable[..., Any]
) -> Callable[..., Any]:
    @functools.wraps(original)
    def method(connection: Any, *arguments: Any, **named: Any) -> Any:
        with replaced(connection, **{socket_name: wrap(getattr(connection, socket_name))}):
            return original(connection, *arguments, **named)

    return method


class _Socket:
    """Stands in for a socket to the scheduler."""

    def __init__(self, socket: Any) -> None:
        self._socket = socket

    def __getattr__(self, name: str) -> Any:
        return getattr(self._socket, name)


class _Recording(_Socket):
    def send(self, registration: bytes) -> None:
        function = Function.FromString(registration)
        function.body = with_python(function.body)
        self._socket.send(function.SerializeToString())


class _Logging(_Socket):
    def recv(self) -> bytes:
        reply: bytes = self._socket.recv()
        parsed = GenericResponse.FromString(reply)
        if not parsed.success and parsed.response_id:
            _log.error("%s", parsed.response_id)
        return reply
