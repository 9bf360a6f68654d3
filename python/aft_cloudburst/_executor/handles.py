"""Gives each run of a function its own handle of Cloudburst's library.

Cloudburst has one library for all calls. Through it, a thread that outlives its function would write
into the transaction of the next caller, or outside of any.
"""

import logging
import threading
import time
from typing import Any, Callable, List

from .._protocol.errors import Refused

_ENDED = (
    "a thread has used the library of a function that has ended, and its get or put has no effect; "
    "let each function wait for its threads, and give them the library that this call of the function "
    "has got, not one that was kept from an earlier call"
)
_POLL_S = 0.001
_log = logging.getLogger("aft_cloudburst")


class Gate:
    """Admits the gets and puts of other threads until a run ends.

    It has no lock, which a fork or a function's signal handler could leave locked.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        #: An executor runs all functions on this thread.
        self._thread = threading.get_ident()
        self._is_closed = False
        self._has_refused = False
        #: Has an entry for each get or put in progress.
        self._admitted: List[None] = []

    def admit(self, action: Callable[..., Any], *given: Any, **named: Any) -> Any:
        """Do a get or a put. Raises ``Refused`` on a thread that has outlived the run."""
        # Programs cache their handle, so on this thread it follows the function that runs now.
        if threading.get_ident() == self._thread:
            return action(*given, **named)
        # The entry comes first, so that `close` either waits for it or is noticed here.
        self._admitted.append(None)
        try:
            if self._is_closed:
                self._log_refusal()
                raise Refused(_ENDED)
            return action(*given, **named)
        finally:
            self._admitted.pop()

    def close(self) -> None:
        """Refuse further gets and puts, and return when those in progress have ended."""
        self._is_closed = True
        while self._admitted:
            time.sleep(_POLL_S)

    def _log_refusal(self) -> None:
        # A pool keeps the error in a future that nobody reads any more.
        if not self._has_refused:
            self._has_refused = True
            _log.warning("in the function %r, %s", self._name, _ENDED)


class _GatedClient:
    """The library's client of the store, for functions that put lattices."""

    def __init__(self, client: Any, gate: Gate) -> None:
        self._client = client
        self._gate = gate

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)

    def get(self, *given: Any, **named: Any) -> Any:
        return self._gate.admit(self._client.get, *given, **named)

    def put(self, *given: Any, **named: Any) -> Any:
        return self._gate.admit(self._client.put, *given, **named)


def handle_class(library_class: Any) -> Any:
    """Make the class of the handles. Programs that cache by the library must find them all equal."""

    class Handle(library_class):  # type: ignore[misc]
        __slots__ = ("_aft_gate", "_aft_library")

        def __init__(self, library: Any, gate: Gate) -> None:
            # A function may keep attributes of its own on the library.
            object.__setattr__(self, "__dict__", library.__dict__)
            self._aft_library = library
            self._aft_gate = gate

        def __eq__(self, other: object) -> bool:
            return getattr(other, "_aft_library", other) is self._aft_library

        def __hash__(self) -> int:
            return hash(self._aft_library)

        def get(self, *given: Any, **named: Any) -> Any:
            return self._aft_gate.admit(library_class.get, self._aft_library, *given, **named)

        def put(self, *given: Any, **named: Any) -> Any:
            return self._aft_gate.admit(library_class.put, self._aft_library, *given, **named)

        def delete(self, keys: Any) -> None:
            self._aft_gate.admit(library_class.delete, self._aft_library, keys)

        @property
        def anna_client(self) -> Any:
            return _GatedClient(self._aft_library.anna_client, self._aft_gate)

    return Handle
