"""Results of the user's own types, which pydantic writes as JSON and reads back.

Only the caller's annotation names classes. Nothing that is stored does.
"""

from __future__ import annotations

import collections
import dataclasses
import functools
import importlib
import inspect
import types
import typing
from collections.abc import Callable
from typing import Any, TypeAlias

from aft._functions.calls import unwrap
from aft.errors import InvalidRequest

Returns: TypeAlias = Callable[[], Any]
"""Gives the type of a function's value. Most values need no type, so it is found only on demand."""

_NEEDS_PYDANTIC = "typed results need pydantic 2: pip install 'aft-sidecar[typed]'"


def named(annotation: Any) -> Returns:
    """Check the option ``returns``, before the function runs."""
    try:
        adapter = _adapter_of(annotation)
        # Since 2.10, pydantic minds a name that it cannot resolve only at the first value.
        if not getattr(adapter, "pydantic_complete", True):
            adapter.rebuild()
    except Exception as error:
        raise InvalidRequest(f"returns={annotation!r} cannot be used: {error}") from error
    return lambda: annotation


def annotation_of(function: Callable[..., Any]) -> Any:
    """Give the return annotation of a function, or raise. Other annotations need not be resolvable."""
    body = inspect.unwrap(unwrap(function))
    body = getattr(body, "__func__", body)
    if "return" not in getattr(body, "__annotations__", ()):
        raise TypeError("the function has no return annotation")
    only_return: Any = types.SimpleNamespace(__annotations__={"return": body.__annotations__["return"]})
    enclosing = dict(inspect.getclosurevars(body).nonlocals)
    return typing.get_type_hints(only_return, body.__globals__, enclosing, include_extras=True)["return"]


def dump(value: Any, returns: Returns) -> bytes:
    """Write a value as JSON, or raise unless `load` gives an equal value of the same types."""
    adapter = _adapter_of(returns())
    text: bytes = adapter.dump_json(value, by_alias=True, round_trip=True, warnings=False)
    if not _is_same(value, adapter.validate_json(text)):
        raise ValueError("its annotation would bring back another value")
    return text


def load(text: bytes, returns: Returns) -> Any:
    """Read what `dump` has written."""
    return _adapter_of(returns()).validate_json(text)


def _adapter_of(annotation: Any) -> Any:
    # Equal annotations can differ: `A | B` equals `B | A`, and pydantic minds the order.
    return _cached_adapter(annotation, repr(annotation))


@functools.lru_cache(256)
def _cached_adapter(annotation: Any, _text: str) -> Any:
    try:
        return importlib.import_module("pydantic").TypeAdapter(annotation)
    except (ImportError, AttributeError) as error:
        raise ImportError(_NEEDS_PYDANTIC) from error


def _is_same(one: Any, other: Any) -> bool:
    """Compare with the types of all parts: a member of an enum can equal a plain text."""
    if type(one) is not type(other):
        return False
    if isinstance(one, (set, frozenset)):
        equals = {item: item for item in other}
        return one == other and all(_is_same(item, equals[item]) for item in one)
    parts, other_parts = _parts_of(one), _parts_of(other)
    if parts is None or other_parts is None:
        return bool(one == other)
    return len(parts) == len(other_parts) and all(map(_is_same, parts, other_parts))


def _parts_of(value: Any) -> list[Any] | None:
    if isinstance(value, (list, tuple, collections.deque)):
        return list(value)
    if isinstance(value, dict):
        return list(value.items())
    if dataclasses.is_dataclass(value):
        return [getattr(value, field.name) for field in dataclasses.fields(value)]
    if hasattr(type(value), "model_fields"):
        return [*value, getattr(value, "__pydantic_private__", None)]
    return None
