"""Unpickles with the reader's own classes in the place of names and copies."""

import functools
import io
import pickle
import sys
import types
from typing import Any, Callable, ClassVar, Dict, Optional

from . import references, survey
from .classes import Classes
from .copies import Copies
from .names import SCRIPT, attribute_of

_OPERATIONS: Any = pickle._Unpickler.dispatch


class MissingClass(pickle.UnpicklingError):
    """A pickle names a class or a function that its reader does not have."""

    def __init__(self, module: str, name: str, cause: object) -> None:
        super().__init__(
            f"cannot load {module}.{name}: {cause}; whoever reads this value needs that definition "
            "under the same module and name"
        )

    def __reduce__(self) -> Any:
        return pickle.UnpicklingError, self.args


def unpickle(pickled: bytes, classes: Classes, copies: Copies) -> Any:
    """Load a pickle for the owner of these classes."""
    # The first cloudpickles make a class without any function that `find_class` could replace.
    calls_metaclasses = b"_rehydrate_skeleton_class" in pickled and b"_make_skeleton_" not in pickled
    is_slow = calls_metaclasses or copies.has_slots
    unpickler: Any = (_SlowUnpickler if is_slow else _FastUnpickler)(io.BytesIO(pickled))
    unpickler.names = _Names(classes, copies)
    return unpickler.load()


class _FastUnpickler(pickle.Unpickler):
    names: "_Names"

    def find_class(self, module: str, name: str) -> Any:
        return self.names.find(module, name, super().find_class)

    def persistent_load(self, stand_in: Any) -> Any:
        # A deployment writes what it has replaced as a persistent id. See `_client/code_pickler.py`.
        return stand_in


class _SlowUnpickler(pickle._Unpickler):
    """The unpickler in Python, whose operations can be replaced."""

    names: "_Names"
    stack: Any

    def find_class(self, module: str, name: str) -> Any:
        return self.names.find(module, name, super().find_class)

    def persistent_load(self, stand_in: Any) -> Any:
        return stand_in

    def _reduce(self) -> None:
        arguments = self.stack.pop()
        function = self.stack[-1]
        if survey.is_definition(arguments):
            function = functools.partial(self.names.copies.call_metaclass, function)
        self.stack[-1] = function(*arguments)

    def _build(self) -> None:
        built, state = self.stack[-2:]
        has_slots = type(state) is tuple and len(state) == 2 and not hasattr(built, "__setstate__")
        # A copy without its slots has written them twice, the first time as a `__dict__`.
        if has_slots and not hasattr(built, "__dict__"):
            self.stack[-1] = None, state[1]
        _OPERATIONS[pickle.BUILD[0]](self)

    dispatch: ClassVar[Any] = {**_OPERATIONS, pickle.REDUCE[0]: _reduce, pickle.BUILD[0]: _build}


class _Names:
    """Resolves the global names of one pickle."""

    def __init__(self, classes: Classes, copies: Copies) -> None:
        self._classes = classes
        self.copies = copies

    def find(self, module: str, name: str, find_imported: Callable[[str, str], Any]) -> Any:
        if survey.is_cloudpickle(module):
            return self._helper(module, name, find_imported)
        if module == "builtins" and name == "__import__":
            return self._import
        # Only a client that has imported Cloudburst gets Cloudburst's own class of references.
        if module == references.CLOUDBURSTS_MODULE and (
            self._classes.is_executor or module not in sys.modules
        ):
            return getattr(references, name)
        try:
            return self._definition(module, name, find_imported)
        except MissingClass as missing:
            return self._unless_dropping(missing)

    def _definition(self, module: str, name: str, find_imported: Callable[[str, str], Any]) -> Any:
        own = self._classes.own(module, name)
        if own is not None:
            return own
        if module == SCRIPT and self._classes.is_executor:
            raise MissingClass(
                module, name, "the function has not come with this class of a main script"
            )
        try:
            return find_imported(module, name)
        except (ImportError, AttributeError) as error:
            raise MissingClass(module, name, error) from error

    def _import(self, module: str, *more: Any) -> Any:
        return _Script(self._classes) if module == SCRIPT else __import__(module, *more)

    def _helper(self, module: str, name: str, find_imported: Callable[[str, str], Any]) -> Any:
        """Give a function of cloudpickle. It is imported only when it is called."""
        if name == "_empty_cell_value":
            return self._definition(module, name, find_imported)

        def helper(*arguments: Any) -> Any:
            return self._definition(module, name, find_imported)(*arguments)

        if name == survey.MAKE_CLASS:
            return functools.partial(self.copies.make_class, helper)
        if name == survey.MAKE_ENUM:
            return functools.partial(self.copies.make_enum, helper)
        if name in survey.FILL_CLASS:
            return functools.partial(self.copies.fill, helper)
        if name == "_make_skel_func":
            return self._tolerating(_with_own_globals(helper))
        if name == "_builtin_type":
            return functools.partial(self._builtin_type, helper)
        # Any other name may be that of a class, or of a function that the value itself contains.
        if self.copies.is_dropping and name.startswith(("_make_", "_fill_", "_function_", "subimport")):
            return self._tolerating(helper)
        return self._definition(module, name, find_imported)

    def _builtin_type(self, helper: Callable[[str], Any], name: str) -> Any:
        if name in ("CodeType", "FunctionType", "LambdaType") and self.copies.is_dropping:
            return self._tolerating(getattr(types, name))
        # Cloudpickle 0.6.1 gives the module `types` this alias, and later versions do not.
        return type if name == "ClassType" else helper(name)

    def _tolerating(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Ignore errors in a dropped copy, whose methods may need another Python or a removed module."""

        def call(*arguments: Any) -> Any:
            try:
                return function(*arguments)
            except Exception as error:
                return self._unless_dropping(error)

        return call

    def _unless_dropping(self, error: Exception) -> Any:
        """Give a stub that fails with the error if the rest of the pickle needs it after all."""
        if not self.copies.is_dropping:
            raise error
        copies = self.copies

        class Lost(survey.Stub):
            def __new__(cls, *_arguments: Any, **_named: Any) -> Any:
                if not copies.is_dropping:
                    raise error
                return object.__new__(cls)

        return Lost


class _Script:
    """Stands for the main script, in which a value looks up its class."""

    def __init__(self, classes: Classes) -> None:
        self.__classes = classes

    def __getattr__(self, qualname: str) -> Any:
        found = self.__classes.own(SCRIPT, qualname) or attribute_of(
            self.__classes.module(SCRIPT), qualname
        )
        if found is None:
            raise MissingClass(SCRIPT, qualname, "the reader has no such class of a main script")
        return found


def _with_own_globals(make: Callable[..., Any]) -> Callable[..., Any]:
    """Before 0.8, cloudpickle gives all functions from one module the same globals in a process."""
    of_modules: Dict[str, Dict[str, Any]] = {}

    def make_function(code: Any, cell_count: int, module_or_globals: Optional[Any] = None) -> Any:
        if isinstance(module_or_globals, str):
            module_or_globals = of_modules.setdefault(module_or_globals, {"__name__": module_or_globals})
        return make(code, cell_count, module_or_globals)

    return make_function
