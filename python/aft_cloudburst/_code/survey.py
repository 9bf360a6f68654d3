"""Looks ahead at the classes that a pickle defines, without importing or running anything.

Cloudpickle writes the module of a class (before version 3) or its slots (from then on) only with its
attributes. A reader needs both earlier: to put its own class in the place of the copy, or to make that.
"""

import io
import pickle
from typing import Any, Dict, List, NamedTuple, Optional, Tuple

#: The functions of cloudpickle that make an empty class, and those that give it its attributes.
MAKE_CLASS, MAKE_ENUM = "_make_skeleton_class", "_make_skeleton_enum"
FILL_CLASS = "_class_setstate", "_rehydrate_skeleton_class"


class Stub:
    """Stands for any object or function, and ignores what a pickle does with it."""

    def __new__(cls, *_arguments: Any, **_named: Any) -> Any:
        return object.__new__(cls)

    def __call__(self, *arguments: Any) -> Any:
        return type(self)(*arguments)

    def __setstate__(self, _state: Any) -> None:
        pass

    def __setitem__(self, _key: Any, _value: Any) -> None:
        pass

    def append(self, _member: Any) -> None:
        pass

    def extend(self, _members: Any) -> None:
        pass


def is_cloudpickle(module: str) -> bool:
    """Whether a module is one of those among which the versions of cloudpickle move their functions."""
    return module.partition(".")[0] == "cloudpickle"


def is_definition(arguments: Tuple[Any, ...]) -> bool:
    """Whether these are the arguments with which the first versions of cloudpickle call a metaclass."""
    return tuple(map(type, arguments)) == (str, tuple, dict) and "__doc__" in arguments[2]


class Outline(NamedTuple):
    """What the attributes of a copy say about it."""

    module: str = ""
    slots: Any = None


def outlines_of(pickled: bytes) -> Dict[str, List[Outline]]:
    """List the classes that a pickle defines under each name, in their order."""
    survey = _Survey(pickled)
    survey.load()
    outlines: Dict[str, List[Outline]] = {}
    for copy in survey.copies:
        # Cloudpickle leaves out what a class shares with its base, so the stubs inherit the module.
        outlines.setdefault(copy.__name__, []).append(Outline(copy.home, vars(copy).get("slots")))
    return outlines


class _Survey(pickle.Unpickler):
    def __init__(self, pickled: bytes) -> None:
        super().__init__(io.BytesIO(pickled))
        self.copies: List[Any] = []
        define = self._define

        class Surveyed(Stub):
            home = ""

            def __new__(cls, *arguments: Any, **_named: Any) -> Any:
                return define(*arguments[:2]) if is_definition(arguments) else object.__new__(cls)

        self._stub = Surveyed

    def persistent_load(self, stand_in: Any) -> Any:
        return stand_in

    def find_class(self, module: str, name: str) -> Any:
        if is_cloudpickle(module) and name == MAKE_CLASS:
            return lambda _metaclass, class_name, bases, *_: self._define(class_name, bases)
        if is_cloudpickle(module) and name == MAKE_ENUM:
            return lambda *arguments: type("Enum", (self._stub,), {"home": arguments[4]})
        if is_cloudpickle(module) and name in FILL_CLASS:
            return _fill
        # These calls may give a class, and a pickle makes instances only of real types.
        if name in ("getattr", "_builtin_type"):
            return lambda *_: type("Found", (self._stub,), {})
        return type("Named", (self._stub,), {"home": module})

    def _define(self, name: str, bases: Tuple[Any, ...]) -> type:
        base = bases[0] if bases and isinstance(bases[0], type) else self._stub
        self.copies.append(type(name, (base,), {}))
        copy: type = self.copies[-1]
        return copy


def _fill(copy: Any, state: Any) -> Any:
    attributes = state[0] if isinstance(state, tuple) else state
    module: Optional[str] = attributes.get("__module__")
    if module is not None:
        copy.home = module
    copy.slots = attributes.get("__slots__")
    return copy
