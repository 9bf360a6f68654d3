"""Keeps deployed DAGs out of the reports between schedulers.

The receiver would look for a registered DAG of each name in the store, and end if it found none.
"""

from typing import Any, Callable, Container


class _Status:
    def __init__(self, message: Any, deployed: Container[str]) -> None:
        self._message = message
        self._deployed = deployed

    def __getattr__(self, name: str) -> Any:
        return getattr(self._message, name)

    def SerializeToString(self) -> bytes:  # noqa: N802
        self._message.dags[:] = [name for name in self._message.dags if name not in self._deployed]
        serialized: bytes = self._message.SerializeToString()
        return serialized


def without_deployed(message_class: Any, deployed: Callable[[], Container[str]]) -> Callable[[], Any]:
    """Wrap the class of these reports."""
    return lambda: _Status(message_class(), deployed())
