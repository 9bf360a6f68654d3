"""What a deployment writes in the place of objects that cloudpickle would copy, or cannot pickle."""

import enum
import functools
import operator
import os
import sys
import threading
import types
from typing import AbstractSet, Any, Dict, Iterable, Optional, Tuple

from .._code.classes import tracked_class
from .._code.names import SCRIPT, Recipe, is_found_by_name, recipe_for
from .._code.plain import is_plain

#: Objects of these types have no state, and Python shares them between unrelated modules.
_CONSTANTS = (type(None), bool, int, float, complex, str, bytes, tuple, frozenset, enum.Enum)
_CONTAINERS = (dict, list, set)
_CACHE = type(functools.lru_cache()(len))
_LOCKS = {type(threading.Lock()): "Lock", type(threading.RLock()): "RLock"}
_FUNCTION_ATTRIBUTES = "__module__", "__qualname__", "__doc__", "__kwdefaults__", "__dict__"

#: The module and the name of each global, by the id of its value.
Globals = Dict[int, Tuple[str, str]]


class Names:
    """Knows the names under which an executor finds the objects of imported modules."""

    def __init__(self, release: AbstractSet[str]) -> None:
        #: The modules whose source the release has.
        self.release = release
        self._of_release = _globals_of(sorted(release & sys.modules.keys()))
        self._of_packages: Dict[str, Globals] = {}
        self._in_script = {id(value) for value in list(vars(sys.modules[SCRIPT]).values())}

    def name_of(self, value: Any) -> Optional[Tuple[str, str]]:
        """Give the module and the name by which a pickle must refer to an object, if any."""
        kind = type(value)
        if issubclass(kind, types.ModuleType):
            return (value.__name__, "") if value.__name__ in self.release else None
        is_definition = issubclass(kind, (type, types.FunctionType, _CACHE))
        if is_definition and is_found_by_name(value):
            # Cloudpickle would copy these if their module is registered with it.
            return (value.__module__, value.__qualname__) if value.__module__ in self.release else None
        if issubclass(kind, _CONSTANTS):
            return None
        if kind in _CONTAINERS:
            # A dict that is only an argument is meant as a value.
            return self._of_release.get(id(value)) if id(value) in self._in_script else None
        return self._of_release.get(id(value)) or self._in_own_package(value)

    def _in_own_package(self, value: Any) -> Optional[Tuple[str, str]]:
        """Find an object such as ``os.environ``, or a method of one, such as ``random.randrange``."""
        is_method = type(value) in (types.MethodType, types.BuiltinMethodType)
        owner = value.__self__ if is_method else value
        package = str(type(owner).__module__).partition(".")[0]
        if package in ("builtins", SCRIPT):
            return None
        if package not in self._of_packages:
            modules = [module for module in list(sys.modules) if module.partition(".")[0] == package]
            self._of_packages[package] = _globals_of(sorted(modules, key=lambda name: (len(name), name)))
        return self._of_packages[package].get(id(value))


class StandIns:
    """The stand-ins of one pickle."""

    def __init__(self, names: Names, pickler: Any) -> None:
        self._names = names
        self._pickler = pickler
        #: By the id of each replaced object: that object, which keeps the id in use, and its stand-in.
        self._made: Dict[int, Tuple[Any, Any]] = {}
        self._own_globals: Dict[str, Dict[str, Any]] = {}
        # Cloudpickle would add the path of the script, which is no reason for a new version.
        script = vars(sys.modules[SCRIPT])
        pickler.globals_ref[id(script)] = {"__name__": SCRIPT, "__package__": script.get("__package__")}

    def replace(self, value: Any) -> Any:
        """Give the stand-in of an object, or ``None``. The same object gets the same one again."""
        if id(value) in self._made:
            return self._made[id(value)][1]
        stand_in = self._make(value)
        if stand_in is not None:
            self._made[id(value)] = value, stand_in
        return stand_in

    def _make(self, value: Any) -> Any:
        kind = type(value)
        if kind is str:
            # A tracking id of cloudpickle is random, and an executor does not need it.
            return Recipe(type(None)) if tracked_class(value) is not None else None
        name = self._names.name_of(value)
        if name is not None:
            return recipe_for(*name)
        if kind is types.FunctionType and _is_copied(value):
            return self._with_globals_of_module(value)
        if kind is types.CodeType:
            return self._with_file_name(value)
        if kind is _CACHE and _is_copied(value):
            return _empty_cache(value)
        if kind in _LOCKS:
            return Recipe(operator.methodcaller(_LOCKS[kind]), recipe_for("threading"))
        if kind in (set, frozenset) and all(map(_has_stable_text, value)):
            # The order of a set differs between processes.
            return Recipe(kind, sorted(value, key=repr))
        if kind is dict:
            _sort_globals(value)
        return None

    def _with_globals_of_module(self, function: Any) -> Any:
        """Let a lambda or a closure use the globals of the release's module, and not copies of them."""
        module = function.__globals__.get("__name__")
        is_of_module = getattr(sys.modules.get(module), "__dict__", None) is function.__globals__
        if not (is_of_module and module in self._names.release):
            return None
        if module not in self._own_globals:
            # Cloudpickle finds no globals to copy in this dict, and writes its stand-in as their home.
            empty = self._own_globals[module] = {"__name__": module}
            self._pickler.globals_ref[id(empty)] = empty
            self._made[id(empty)] = empty, Recipe(vars, recipe_for(module))
        twin = types.FunctionType(
            function.__code__,
            self._own_globals[module],
            function.__name__,
            function.__defaults__,
            function.__closure__,
        )
        for attribute in _FUNCTION_ATTRIBUTES:
            setattr(twin, attribute, getattr(function, attribute))
        return twin

    def _with_file_name(self, code: types.CodeType) -> Optional[Recipe]:
        """Give tracebacks the name of the file. Cloudpickle writes either its whole path, or nothing."""
        reduce = getattr(self._pickler, "dispatch_table", {}).get(types.CodeType)
        if reduce is None:
            return None
        make, arguments = reduce(code)
        # The file is the first string among the arguments, in each version of Python.
        index = [type(argument) for argument in arguments].index(str)
        path = _path_in_application(code.co_filename)
        return Recipe(make, *arguments[:index], path, *arguments[index + 1 :])


def _globals_of(modules: Iterable[str]) -> Globals:
    found: Globals = {}
    for module in modules:
        # `python -m package.module` and some libraries give the script a second name.
        if sys.modules[module] is not sys.modules[SCRIPT]:
            for name, value in list(getattr(sys.modules[module], "__dict__", {}).items()):
                if not name.startswith("__"):
                    found.setdefault(id(value), (module, name))
    return found


def _is_copied(function: Any) -> bool:
    return function.__module__ == SCRIPT or not is_found_by_name(function)


def _path_in_application(file: str) -> str:
    directory, path = os.path.split(file)
    while os.path.basename(directory) and os.path.isfile(os.path.join(directory, "__init__.py")):
        directory, package = os.path.split(directory)
        path = f"{package}/{path}"
    return path


def _empty_cache(cached: Any) -> Recipe:
    """Make the ``lru_cache`` again. Before Python 3.9, it does not tell whether it is typed."""
    is_typed = cached.cache_parameters()["typed"] if hasattr(cached, "cache_parameters") else True
    decorator = Recipe(functools.lru_cache, cached.cache_info().maxsize, is_typed)
    return Recipe(operator.methodcaller("__call__", cached.__wrapped__), decorator)


def _has_stable_text(member: Any) -> bool:
    return isinstance(member, enum.Enum) or is_plain(member)


def _sort_globals(state: Dict[Any, Any]) -> None:
    """Before version 2, cloudpickle collects the globals of a function in the order of a set."""
    for key, marker in (("globals", "closure_values"), ("__globals__", "_cloudpickle_submodules")):
        if key in state and marker in state:
            state[key] = dict(sorted(state[key].items(), key=lambda item: item[0]))
