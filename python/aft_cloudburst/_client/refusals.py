"""Logs why a scheduler has refused to register or to delete a DAG. Cloudburst returns only a number."""

import functools
import logging
from typing import Any, Callable

from .._protocol.versions import DAG_REFUSAL

_log = logging.getLogger("aft_cloudburst")


class _Logging:
    """Stands in for a socket to the scheduler."""

    def __init__(self, socket: Any, response_class: Any) -> None:
        self._socket = socket
        self._response_class = response_class

    def __getattr__(self, name: str) -> Any:
        return getattr(self._socket, name)

    def recv(self) -> bytes:
        response: bytes = self._socket.recv()
        why = self._response_class.FromString(response).response_id
        if why.startswith(DAG_REFUSAL):
            _log.error("%s", why[len(DAG_REFUSAL) :])
        return response


def logging_refusals(module: Any, socket_name: str, original: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a method of Cloudburst's client that uses the socket with this name."""

    @functools.wraps(original)
    def method(connection: Any, *arguments: Any, **named: Any) -> Any:
        socket = getattr(connection, socket_name, None)
        setattr(connection, socket_name, _Logging(socket, module.GenericResponse))
        try:
            return original(connection, *arguments, **named)
        finally:
            setattr(connection, socket_name, socket)

    return method
