"""Keeps a scheduler alive that gets a continuation for a DAG which it does not know.

Cloudburst's main loop looks the name up without a check, and would end. That happens after a restart,
until the DAG is registered again, and with a misspelt name.
"""

from typing import Any, Callable, Dict, NamedTuple, Sequence


class Unregistered(NamedTuple):
    """Stands in the place of the DAG, until the main loop's next step has made the call."""

    continuation: Any
    functions: Sequence[Any] = ()


class _CheckedContinuation:
    def __init__(self, message: Any, dags: Dict[str, Any]) -> None:
        self._message = message
        self._dags = dags

    def __getattr__(self, name: str) -> Any:
        return getattr(self._message, name)

    def ParseFromString(self, serialized: bytes) -> None:  # noqa: N802
        self._message.ParseFromString(serialized)
        self._dags.setdefault(self._message.name, (Unregistered(self._message), ()))


def checking_continuations(message_class: Any, dags: Callable[[], Dict[str, Any]]) -> Callable[[], Any]:
    """Wrap the class of continuations. ``dags`` gives the main loop's own table."""
    return lambda: _CheckedContinuation(message_class(), dags())
