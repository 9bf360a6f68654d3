"""Finds the streams and iterators that a function reaches without arguments.

They are in its closure, its defaults, its globals or ``self``. These lead to the whole program, and
each call of `run` pays for the search. So the search follows only the names in the function's code.
"""

from __future__ import annotations

import enum
import functools
import itertools
import types
from collections.abc import Callable, Iterable
from typing import Any

DEPTH_MAX = 4
"""How many attributes, items and inner functions may lie between a function and a stream."""

SAMPLED_ITEMS = 8
"""The search looks at all items of a collection only if one of the first ones leads to a stream."""

_ITERATOR_MODULES = ("builtins", "itertools", "csv", "_csv", "collections", "_collections")


class _Role(enum.Enum):
    """What the search does with the objects of a class."""

    NONE = enum.auto()
    SOURCE = enum.auto()
    CURSOR = enum.auto()
    ITERATOR = enum.auto()
    FUNCTION = enum.auto()
    COLLECTION = enum.auto()
    OBJECT = enum.auto()


def variables_of(function: object) -> list[Any]:
    """List the objects that may be streams or iterators, among the variables that a function names."""
    return _Search().run(function, ())


def instances_among(
    function: object, args: tuple[Any, ...], kinds: tuple[type, ...], skips: Callable[[object], bool]
) -> list[Any]:
    """List the objects of some classes among the arguments and the variables that a function names.

    ``skips`` says which inner functions the search leaves out.
    """
    return _Search(kinds, skips).run(function, args)


class _Search:
    def __init__(
        self, kinds: tuple[type, ...] = (), skips: Callable[[object], bool] | None = None
    ) -> None:
        #: The classes to find. Without any, the search finds streams and iterators.
        self._kinds = kinds
        self._skips = skips
        self.found: dict[int, Any] = {}

    def run(self, function: object, args: tuple[Any, ...]) -> list[Any]:
        if type(function) is types.FunctionType:
            self.function(function, args, DEPTH_MAX)
        elif _role_of(type(function)) is _Role.FUNCTION:
            self.values((function, *args), frozenset(), DEPTH_MAX + 1)
        elif callable(function):
            self.function(type(function).__call__, (function, *args), DEPTH_MAX)
        return list(self.found.values())

    def function(self, function: Any, arguments: tuple[Any, ...], depth: int) -> None:
        # The wrappers of this package have searched what they wrap.
        if type(function) is not types.FunctionType or _is_own(function.__globals__.get("__name__")):
            return
        names, scope = _names_in(function.__code__), function.__globals__
        values = [*arguments, *(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]
        for cell in function.__closure__ or ():
            try:
                values.append(cell.cell_contents)
            except ValueError:
                continue
        # Global functions lead to the whole program.
        named = map(scope.get, scope.keys() & names)
        values += [value for value in named if type(value) is not types.FunctionType]
        self.values(values, names, depth)

    def values(self, values: Iterable[Any], names: frozenset[str], depth: int) -> None:
        for value in values:
            role = _role_of(type(value))
            if role is _Role.NONE:
                continue
            if self._is_wanted(value, role, names):
                self.found[id(value)] = value
            # An object with `read` may be no stream itself, but hold one.
            if depth:
                self._inside(value, role, names, depth - 1)

    def _is_wanted(self, value: Any, role: _Role, names: frozenset[str]) -> bool:
        if self._kinds:
            return issubclass(type(value), self._kinds)
        return role is _Role.SOURCE or _may_iterate(value, role, names)

    def _inside(self, value: Any, role: _Role, names: frozenset[str], depth: int) -> None:
        if role in (_Role.OBJECT, _Role.SOURCE, _Role.ITERATOR):
            # The functions of a module or a class lead to the whole program.
            is_namespace = issubclass(type(value), (types.ModuleType, type))
            self.values(_attributes(value, names), names, 0 if is_namespace else depth)
        elif role is _Role.COLLECTION:
            self._items(value.values() if type(value) is dict else value, names, depth)
        elif isinstance(value, functools.partial):
            self.values((value.func, *value.args, *value.keywords.values()), names, depth)
        elif isinstance(value, (types.MethodType, types.BuiltinMethodType)):
            # A method such as `file.read` may have another name here.
            self.values((value.__self__,), names, depth)
            self.function(getattr(value, "__func__", None), (value.__self__,), depth)
        elif self._skips is None or not self._skips(value):
            self.function(value, (), depth)

    def _items(self, items: Any, names: frozenset[str], depth: int) -> None:
        count = len(self.found)
        # Copies, because another thread may change a shared collection.
        self.values(tuple(itertools.islice(items, SAMPLED_ITEMS)), names, depth)
        # Most rows of a table are collections, and a search for those would visit each row.
        if not self._kinds and len(self.found) > count and len(items) > SAMPLED_ITEMS:
            self.values(tuple(items), names, depth)


def _may_iterate(value: object, role: _Role, names: frozenset[str]) -> bool:
    """Whether code with these names may use up an iterator that also has other uses."""
    if role is _Role.CURSOR:
        # A function that executes a query fills its cursor anew in each run.
        return "execute" not in names
    # A broker's consumer or a WebSocket is an iterator, too. Code that names its methods wants those.
    methods = (name for name in names if not name.startswith("_") and name not in ("close", "next"))
    return role is _Role.ITERATOR and not any(callable(getattr(type(value), m, None)) for m in methods)


def _attributes(value: object, names: frozenset[str]) -> list[Any]:
    """Give the stored attributes with these names. No property or proxy runs."""
    try:
        stored = object.__getattribute__(value, "__dict__")
    except (AttributeError, RuntimeError):
        slots = (getattr(type(value), name, None) for name in names)
        named = [slot.__name__ for slot in slots if isinstance(slot, types.MemberDescriptorType)]
        return [getattr(value, name, None) for name in named]
    return [stored.get(name) for name in names if name in stored]


@functools.lru_cache(maxsize=1024)
def _names_in(code: types.CodeType) -> frozenset[str]:
    """Give the names of the globals and attributes in some code and its inner functions."""
    inner = (_names_in(one) for one in code.co_consts if isinstance(one, types.CodeType))
    return frozenset(code.co_names).union(*inner)


def _is_own(module: object) -> bool:
    return isinstance(module, str) and module.startswith("aft.")


def _role_of(kind: type) -> _Role:
    # A metaclass can make a class unhashable.
    return _known_role(kind) if type(kind).__hash__ is not None else _Role.NONE


@functools.lru_cache(maxsize=1024)
def _known_role(kind: type) -> _Role:
    if kind in (type(None), bool, int, float, str, bytes) or _is_own(kind.__module__):
        return _Role.NONE
    if kind in (types.FunctionType, types.MethodType, types.BuiltinMethodType, functools.partial):
        return _Role.FUNCTION
    if kind is dict or issubclass(kind, (list, tuple)):
        return _Role.COLLECTION
    if hasattr(kind, "fetchone") and hasattr(kind, "__next__"):
        return _Role.CURSOR
    is_iterator = hasattr(kind, "__next__") or hasattr(kind, "__anext__")
    if is_iterator and kind.__module__ in _ITERATOR_MODULES:
        return _Role.SOURCE
    # Temporary files and the uploads of Werkzeug pass `read` on to their streams.
    passes_on = str(kind.__module__).startswith(("tempfile", "werkzeug.datastructures"))
    is_wrapper = hasattr(kind, "read") or (passes_on and hasattr(kind, "__getattr__"))
    if is_wrapper:
        return _Role.SOURCE
    # Proxies, such as the `request` of Flask, have `__next__`, too.
    return _Role.ITERATOR if is_iterator and not hasattr(kind, "__getattr__") else _Role.OBJECT
