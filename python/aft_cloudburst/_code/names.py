"""Finds objects by their module and qualified name, and writes such names into pickles."""

import functools
import sys
from importlib import import_module
from typing import Any, Callable, Dict, Tuple

#: The module of a main script or a notebook.
SCRIPT = "__main__"


class Recipe:
    """Is pickled as a call, so that the reader gets the result of that call."""

    def __init__(self, function: Callable[..., Any], *arguments: Any) -> None:
        self._call = function, arguments

    def __reduce__(self) -> Tuple[Callable[..., Any], Tuple[Any, ...]]:
        return self._call


def recipe_for(module: str, qualname: str = "") -> Recipe:
    """Name a module or its attribute, in a form that each unpickler understands.

    A pickler writes its own form of a name only for an object that it finds in an imported module.
    """
    # An executor must answer for the script itself. No program has `__import__` among its values.
    recipe = Recipe(__import__ if module == SCRIPT else import_module, module)
    for name in filter(None, qualname.split(".")):
        recipe = Recipe(getattr, recipe, name)
    return recipe


def attribute_of(owner: Any, qualname: str) -> Any:
    """Follow a name with dots. Gives ``None`` if a part is missing."""
    return functools.reduce(lambda outer, name: getattr(outer, name, None), qualname.split("."), owner)


def is_found_by_name(definition: Any) -> bool:
    """Whether the ``__module__`` and ``__qualname__`` of a function or a class lead back to it."""
    module = getattr(definition, "__module__", None)
    qualname = getattr(definition, "__qualname__", None)
    if not (isinstance(module, str) and isinstance(qualname, str)):
        return False
    return attribute_of(sys.modules.get(module), qualname) is definition


def classes_in(module: Any) -> Dict[str, type]:
    """List the classes that a module defines, also nested ones, by their qualified names."""
    found: Dict[str, type] = {}
    owners = [module]
    while owners:
        for member in list(vars(owners.pop()).values()):
            is_own = issubclass(type(member), type) and member.__module__ == module.__name__
            if is_own and member.__qualname__ not in found and is_found_by_name(member):
                found[member.__qualname__] = member
                owners.append(member)
    return found
