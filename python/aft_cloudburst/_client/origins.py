"""Finds the modules from which a deployed function comes, and their places on the disk."""

import functools
import inspect
import os
import sys
import sysconfig
from pathlib import Path
from typing import Any, Dict, List, Set

from .._code.names import SCRIPT, is_found_by_name

_STANDARD_LIBRARY = Path(os.path.realpath(sysconfig.get_paths()["stdlib"]))
_LIBRARY_DIRECTORIES = "site-packages", "dist-packages"


def modules_of(function: Any) -> Set[str]:
    """Name the modules that define a function, or the class of the pair with its arguments."""
    found: Set[str] = set()
    seen: Dict[int, Any] = {}
    waiting = [function[0] if isinstance(function, tuple) else function]
    while waiting:
        part = waiting.pop()
        if id(part) not in seen:
            seen[id(part)] = part
            found.add(getattr(part, "__module__", None) or "")
            waiting.extend(() if is_found_by_name(part) else _wrapped_by(part))
    modules = {module for module in found if module == SCRIPT or _may_be_deployed(module)}
    # A library that only decorates the user's function is not the application.
    return {module for module in modules if not _is_installed(module)} or modules


def _wrapped_by(wrapper: Any) -> List[Any]:
    """List the functions and classes that a partial, a bound method or a decorator holds."""
    if isinstance(wrapper, functools.partial):
        return [wrapper.func]
    if inspect.ismethod(wrapper):
        owner = wrapper.__self__
        return [wrapper.__func__, owner if isinstance(owner, type) else type(owner)]
    held = [*getattr(wrapper, "__dict__", {}).values(), *closure_of(wrapper).values()]
    return [part for part in held if callable(part)]


def closure_of(function: Any) -> Dict[str, Any]:
    """Give the variables that a function has from its outer functions."""
    variables = {}
    if inspect.isfunction(function):
        for name, cell in zip(function.__code__.co_freevars, function.__closure__ or ()):
            try:
                variables[name] = cell.cell_contents
            except ValueError:
                # The outer function has not assigned it.
                continue
    return variables


def top_level_of(module: str) -> str:
    """Name the package that is deployed for a module.

    Installed libraries share a namespace package, so there it is the outermost regular one.
    """
    if module == SCRIPT:
        # This is set for `python -m package.module`.
        module = getattr(sys.modules[SCRIPT], "__package__", None) or SCRIPT
    parts = module.split(".")
    for count in range(1, len(parts)):
        package = ".".join(parts[:count])
        if getattr(sys.modules.get(package), "__file__", None) or not _is_installed(package):
            return package
    return module


def locations_of(module: str) -> List[Path]:
    """Give the directories of an imported package, or the file of a module. A built-in one has none."""
    # A module may compute its attributes, or stand for one that is imported when it is first used.
    attributes = getattr(sys.modules.get(module), "__dict__", {})
    file = attributes.get("__file__")
    places = attributes.get("__path__") or ([file] if file else [])
    # An editable install adds a path that is only a note for its import hook.
    return [Path(os.path.abspath(place)) for place in places if not str(place).endswith("__path_hook__")]


def is_library_directory(directory: Path) -> bool:
    """Whether the modules in a directory are installed libraries, which are unrelated to each other."""
    is_standard = Path(os.path.realpath(directory)) == _STANDARD_LIBRARY
    # `pip install --target` leaves its records in a directory of any name.
    return is_standard or directory.name in _LIBRARY_DIRECTORIES or any(directory.glob("*.dist-info"))


def _is_installed(module: str) -> bool:
    locations = locations_of(module.partition(".")[0]) if module != SCRIPT else []
    return any(is_library_directory(location.parent) for location in locations)


def _may_be_deployed(module: str) -> bool:
    """Each executor has the standard library and the adapter."""
    package = module.partition(".")[0]
    directories = [Path(os.path.realpath(location.parent)) for location in locations_of(package)]
    is_standard = any(_STANDARD_LIBRARY in (place, place.parent) for place in directories)
    is_installed = any(place.name in _LIBRARY_DIRECTORIES for place in directories)
    return bool(directories) and package != "aft_cloudburst" and (is_installed or not is_standard)
