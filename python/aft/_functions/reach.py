"""Samples the objects to which a value refers. No property or method of theirs runs."""

from __future__ import annotations

import gc
import itertools
import types
from collections.abc import Collection, Iterator
from typing import Any

DEPTH_MAX = 16
SAMPLED_OBJECTS = 2000

_PROGRAM = (type, types.ModuleType, types.FrameType)


def reachable(value: object, skipped: Collection[Any] = ()) -> Iterator[Any]:
    """Give the nearest objects first. The search enters none of ``skipped``."""
    return itertools.islice(_by_distance(value, set(map(id, skipped))), SAMPLED_OBJECTS)


def reachable_by_class(values: Collection[Any], skipped: Collection[Any] = ()) -> Iterator[Any]:
    """Also search from one value of each class, so that many rows hide no form."""
    examples = {id(type(value)): value for value in values if type(value) not in (list, tuple, dict)}
    yield from reachable(values, skipped)
    yield from reachable(list(examples.values()), skipped)


def _by_distance(value: object, seen: set[int]) -> Iterator[Any]:
    level = [value]
    for _ in range(DEPTH_MAX):
        parts = itertools.chain.from_iterable(map(_referents, level))
        level = []
        for part in filter(gc.is_tracked, parts):
            if id(part) not in seen and not issubclass(type(part), _PROGRAM):
                seen.add(id(part))
                level.append(part)
                yield part
        if not level:
            return


def _referents(value: Any) -> Collection[Any]:
    # The pipes and sockets of a client are no input.
    if str(type(value).__module__).partition(".")[0] == "aft":
        return ()
    # The globals of a function lead to the whole program.
    if type(value) is types.FunctionType:
        return (*(value.__closure__ or ()), *(value.__defaults__ or ()))
    if type(value) in (list, tuple, set, dict) and len(value) > SAMPLED_OBJECTS:
        return tuple(itertools.islice(value.values() if type(value) is dict else value, SAMPLED_OBJECTS))
    return gc.get_referents(value)
