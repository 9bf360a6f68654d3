"""Keeps the code of one version apart from that of any other, which cloudpickle by itself does not.

It stores a function of an importable module as a name, for which each executor would run whatever it has
imported first. And before 0.8, it gives all functions from one module the same globals in a process.
"""

import contextlib
import functools
import inspect
import sys
from importlib import import_module
from typing import Any, Dict, Iterable, Iterator, Set


@contextlib.contextmanager
def by_value(functions: Iterable[Any]) -> Iterator[None]:
    """Let cloudpickle store what these functions and classes use of the modules that define them."""
    cloudpickle: Any = import_module("cloudpickle")
    with contextlib.ExitStack() as undo:
        for name in _modules_of(functions):
            module = sys.modules[name]
            if not hasattr(cloudpickle, "register_pickle_by_value"):
                # These versions store by value what they cannot find by its name.
                undo.callback(sys.modules.__setitem__, name, module)
                sys.modules[name] = type(module)(name)
            elif name not in cloudpickle.list_registry_pickle_by_value():
                cloudpickle.register_pickle_by_value(module)
                undo.callback(cloudpickle.unregister_pickle_by_value, module)
        yield


def _modules_of(functions: Iterable[Any]) -> Set[str]:
    defined = (_definition_of(function) for function in functions)
    names = {one.__module__ for one in defined if inspect.isfunction(one) or inspect.isclass(one)}
    # A module in C has no code to store.
    return {
        name
        for name in names - {"__main__"}
        if str(getattr(sys.modules.get(name), "__file__", "")).endswith(".py")
    }


def _definition_of(function: Any) -> Any:
    if isinstance(function, tuple):
        return function[0]
    if isinstance(function, functools.partial):
        return _definition_of(function.func)
    if inspect.ismethod(function):
        return function.__func__
    return function if inspect.isroutine(function) or inspect.isclass(function) else type(function)


@contextlib.contextmanager
def own_globals(is_wanted: bool) -> Iterator[None]:
    """Give the functions that are unpickled meanwhile new globals, as later cloudpickles do."""
    module: Any = sys.modules.get("cloudpickle.cloudpickle")
    make = getattr(module, "_make_skel_func", None)
    if not (is_wanted and make):
        yield
        return
    of_modules: Dict[str, Dict[str, Any]] = {}

    def make_with_own_globals(code: Any, cell_count: int, base_globals: Any = None) -> Any:
        if isinstance(base_globals, str):
            base_globals = of_modules.setdefault(base_globals, {"__name__": base_globals})
        return make(code, cell_count, base_globals)

    module._make_skel_func = make_with_own_globals
    try:
        yield
    finally:
        module._make_skel_func = make
