"""Replaces the branches in the arguments of a call, and in the value of a plan."""

from __future__ import annotations

import copy
from collections import OrderedDict, defaultdict
from collections.abc import Callable
from typing import Any, TypeVar

from aft._functions.contents import PLAIN, parts_of
from aft._functions.streams import DEPTH_MAX

T = TypeVar("T")


def replaced(given: Any, kind: type[T], replace: Callable[[T], Any]) -> Any:
    """Copy lists, tuples and dicts, with each object of a kind replaced."""
    if isinstance(given, kind):
        return replace(given)
    if type(given) in (list, tuple):
        return type(given)(replaced(item, kind, replace) for item in given)
    if type(given) is dict:
        return {key: replaced(item, kind, replace) for key, item in given.items()}
    # A copy of any other subclass could lose a part of its state.
    is_named_tuple = isinstance(given, tuple) and hasattr(given, "_make")
    if not (is_named_tuple or type(given) in (OrderedDict, defaultdict)) or not contains(given, kind):
        return given
    if is_named_tuple:
        return given._make(replaced(tuple(given), kind, replace))
    copied = copy.copy(given)
    copied.update(replaced(dict(given), kind, replace))
    return copied


def contains(given: Any, kind: type) -> bool:
    """Whether an object of a kind is among the items or fields of a value."""
    level = [given]
    for _ in range(DEPTH_MAX):
        parts = (part for value in level for part in tuple(parts_of(value)) if type(part) not in PLAIN)
        level = list({id(part): part for part in parts}.values())
        if not level:
            break
        if kind in map(type, level):
            return True
    return False
