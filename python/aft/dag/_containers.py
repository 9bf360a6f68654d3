"""Replaces the branches in the arguments of a call, and in the value of a plan."""

from __future__ import annotations

import copy
from collections.abc import Callable
from typing import Any, TypeVar

T = TypeVar("T")


def replaced(given: Any, kind: type[T], replace: Callable[[T], Any]) -> Any:
    """Copy lists, tuples and dicts, with each object of a kind replaced."""
    if isinstance(given, kind):
        return replace(given)
    if type(given) in (list, tuple):
        return type(given)(replaced(item, kind, replace) for item in given)
    if type(given) is dict:
        return {key: replaced(item, kind, replace) for key, item in given.items()}
    # A subclass may not bear a copy, so it stays as it is where it can.
    if isinstance(given, (list, tuple, dict)) and _contains(given, kind, set()):
        return _in_subclass(given, lambda item: replaced(item, kind, replace))
    return given


def _contains(given: Any, kind: type, seen: set[int]) -> bool:
    if not isinstance(given, (list, tuple, dict)) or id(given) in seen:
        return isinstance(given, kind)
    seen.add(id(given))
    items = dict.values(given) if isinstance(given, dict) else given
    return any(_contains(item, kind, seen) for item in items)


def _in_subclass(given: Any, replace: Callable[[Any], Any]) -> Any:
    if isinstance(given, tuple):
        return tuple.__new__(type(given), map(replace, given))
    copied = copy.copy(given)
    for place, item in given.items() if isinstance(given, dict) else enumerate(given):
        copied[place] = replace(item)
    return copied
