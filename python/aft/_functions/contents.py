"""Finds out whether a run of a function has changed its input, on which the next run would go on."""

from __future__ import annotations

import operator
from collections import deque
from collections.abc import Collection, Iterable
from typing import Any

from aft import _telemetry

_CONTAINERS = (list, dict, set, deque)


class Contents:
    """The items of some containers before the first run. None is restored: threads may share it."""

    def __init__(self, values: Iterable[Any]) -> None:
        found = (_fields_or_itself(value) for value in values)
        self._before = [
            (value, _items(value)) for value in found if type(value) in _CONTAINERS and value
        ]

    def __bool__(self) -> bool:
        return bool(self._before)

    def has_lost_items(self) -> bool:
        """Whether a container has become shorter."""
        return any(len(container) < len(items) for container, items in self._before)

    def has_changed(self) -> bool:
        """Whether an item is gone or replaced. New items do not count, since a run may keep a log."""
        return self.has_lost_items() or any(
            any(map(operator.is_not, items, _items(container)))
            for container, items in self._before
            if not isinstance(container, set)
        )


def warn_of_change(role: str) -> None:
    """Warn before a further run. An error would break a function that counts its runs in that way."""
    _telemetry.logger().warning(
        "the function runs again, and %s has changed since its first run: work on a copy", role
    )


def _fields_or_itself(value: Any) -> Any:
    return getattr(value, "__dict__", None) if hasattr(type(value), "__dataclass_fields__") else value


def _items(container: Collection[Any]) -> tuple[Any, ...]:
    return tuple(container.values() if isinstance(container, dict) else container)
