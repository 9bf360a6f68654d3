"""Handles registered functions that cannot be loaded."""

import logging
import pickle
from typing import Any, Callable, Dict

from .._protocol.errors import as_plain_errors
from .._protocol.versions import version_of
from .._upstream.code_pickles import own_globals

_log = logging.getLogger("aft_cloudburst")


class _Unloaded:
    """Takes the place of a pinned function. Each call tries to load the function again."""

    def __init__(self, retrieve: Callable[[], Any]) -> None:
        self._retrieve = retrieve
        self._function: Any = None

    def load(self) -> Any:
        self._function = self._function or self._retrieve()
        return self._function


def loaded(function: Any) -> Any:
    """Give what to call. A constructor runs before the transaction, which its instance outlives."""
    return function.load() if isinstance(function, _Unloaded) else function


def naming_causes(retrieve: Callable[..., Any]) -> Callable[..., Any]:
    """Let Cloudburst's ``retrieve_function`` raise the cause of its failure."""

    def retrieve_or_raise(name: str, *arguments: Any, **options: Any) -> Any:
        try:
            with as_plain_errors(), own_globals(is_wanted=bool(version_of(name))):
                function = retrieve(name, *arguments, **options)
            # Cloudburst's serializer gives the bytes of what it cannot decode, as without a module.
            return pickle.loads(function) if isinstance(function, bytes) else function
        except (Exception, SystemExit) as error:
            _log.error(
                "the function %s cannot be loaded; any puts of a constructor stay: %r", name, error
            )
            raise

    return retrieve_or_raise


def surviving_errors(retrieve: Callable[..., Any]) -> Callable[..., Any]:
    """Let a pin succeed although its function cannot be loaded.

    Cloudburst's executor would end, and its scheduler would send the pin to one after the other.
    """
    pinned: Dict[str, Any] = {}

    def retrieve_for_pin(name: str, *arguments: Any, **options: Any) -> Any:
        # For a second DAG, Cloudburst would run the constructor again, and keep the first instance.
        function = pinned.get(name)
        try:
            function = function or retrieve(name, *arguments, **options)
        except (Exception, SystemExit):
            function = _Unloaded(lambda: retrieve(name, *arguments, **options))
        # The code of a deployed function never changes, and nothing here may outlast its release.
        if version_of(name):
            return function or _Unloaded(lambda: retrieve(name, *arguments, **options))
        pinned[name] = function
        return function

    return retrieve_for_pin
