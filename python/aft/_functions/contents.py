"""Finds out whether a run of a function has changed its input, on which the next run would go on."""

from __future__ import annotations

import collections
import types
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, cast

from aft import _telemetry

_VIEWS: tuple[type, ...] = (type({}.values()), type({}.items()))
_COLLECTIONS = (list, tuple, set, frozenset, collections.deque, *_VIEWS)
PLAIN = frozenset((type(None), bool, int, float, str, bytes))


class Contents:
    """The parts of some values before the first run. None is restored: threads may share it."""

    def __init__(self, values: Iterable[Any]) -> None:
        changeable = (value for value in values if not isinstance(value, (tuple, frozenset, *_VIEWS)))
        self._before = [(value, parts) for value in changeable if (parts := tuple(parts_of(value)))]

    def __bool__(self) -> bool:
        return bool(self._before)

    def has_lost_items(self) -> bool:
        """Whether a container has become shorter."""
        return any(len(parts_of(value)) < len(parts) for value, parts in self._before)

    def has_changed(self) -> bool:
        """Whether a part is gone or replaced. New items do not count, since a run may keep a log."""
        return self.has_lost_items() or any(
            any(map(_differs, parts, tuple(parts_of(value))))
            for value, parts in self._before
            if not isinstance(value, set)
        )


def _differs(before: object, now: object) -> bool:
    # The comparison of other objects could run any code.
    return before is not now and not ({type(before), type(now)} <= PLAIN and before == now)


def warn_of_change(role: str) -> None:
    """Warn before a further run. An error would break a function that counts its runs in that way."""
    _telemetry.logger().warning(
        "the function runs again, and %s has changed since its first run: work on a copy", role
    )


def parts_of(value: Any) -> Collection[Any]:
    """Give the items of a container, or the fields of a record. Other objects keep their own state."""
    kind = type(value)
    if issubclass(kind, dict):
        return dict.values(value)
    if issubclass(kind, _COLLECTIONS):
        return cast("Collection[Any]", value)
    if issubclass(kind, types.SimpleNamespace) or hasattr(kind, "model_fields"):
        return tuple(getattr(value, "__dict__", {}).values())
    if hasattr(kind, "__dataclass_fields__"):
        return [getattr(value, name, None) for name in kind.__dataclass_fields__]
    if hasattr(kind, "__attrs_attrs__"):
        return [getattr(value, field.name, None) for field in kind.__attrs_attrs__]
    if issubclass(kind, (Mapping, Sequence)):
        # Its methods may ask a server. The forms of web frameworks keep their items in a dict or a list.
        attributes = tuple(getattr(value, "__dict__", {}).values())
        return [one for one in attributes if type(one) in (dict, list)]
    return ()
