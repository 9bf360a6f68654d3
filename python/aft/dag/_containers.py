"""Replaces the branches in the arguments of a call, and in the value of a plan."""

from __future__ import annotations

import gc
import itertools
import types
from collections.abc import Callable
from typing import Any, TypeVar

T = TypeVar("T")

DEPTH_MAX = 6
SAMPLED_PARTS = 1000
"""The search looks at this many objects on each level, since each call pays for it."""

_PROGRAM = (type, types.ModuleType, types.FunctionType, types.FrameType)


def replaced(given: Any, kind: type[T], replace: Callable[[T], Any]) -> Any:
    """Copy lists, tuples and dicts, with each object of a kind replaced."""
    if isinstance(given, kind):
        return replace(given)
    if type(given) in (list, tuple):
        return type(given)(replaced(item, kind, replace) for item in given)
    if type(given) is dict:
        return {key: replaced(item, kind, replace) for key, item in given.items()}
    # The copy of a subclass could lose a part of its state.
    return given


def seems_to_contain(given: Any, kind: type) -> bool:
    """Whether a value refers to an object of a kind. No property or method of the value runs."""
    level = [given]
    for _ in range(DEPTH_MAX):
        parts = gc.get_referents(*level)
        if kind in map(type, parts):
            return True
        holders = (part for part in filter(gc.is_tracked, parts) if not issubclass(type(part), _PROGRAM))
        level = list(itertools.islice(holders, SAMPLED_PARTS))
    return False
