"""Reads a pickle as a description of its objects, without importing or running anything that it names.

So the result is the same in each process, whichever modules it has.
"""

import functools
import io
import pickle
import weakref
from typing import Any, List, Tuple

#: The functions of cloudpickle that make a class which no module has, and where each takes the random
#: id of that class.
_ID_AT = {"_make_skeleton_class": 4, "_make_skeleton_enum": 5}
#: Its functions that complete the class or the function in their first argument.
_SETTERS = ("_class_setstate", "_rehydrate_skeleton_class", "_function_setstate", "_fill_function")
_METACLASSES = ("builtins.type", "abc.ABCMeta")
_SETS = ("builtins.set", "builtins.frozenset")
_MAPPINGS = ("builtins.dict", "collections.defaultdict")


class Described:
    """An object: what makes it, from which arguments, and what the pickle then adds to it.

    A subclass stands for a global name or a class, because a pickle makes instances only of real types.
    """

    name = ""
    #: For a class that the pickle itself defines: all parts of that definition.
    definition: Any = None
    #: Whether the instances are known to ignore the order of their members or of their items.
    is_set = is_mapping = False

    maker: Any
    arguments: Tuple[Any, ...]
    states: List[Any]
    members: List[Any]
    items: List[Tuple[Any, Any]]

    def __new__(cls, *arguments: Any, **named: Any) -> Any:
        return _call(cls, (*arguments, named) if named else arguments, len(named))

    def __call__(self, *arguments: Any) -> Any:
        return _call(self, arguments, 0)

    def __setstate__(self, state: Any) -> None:
        self.states.append(state)

    def __setitem__(self, key: Any, value: Any) -> None:
        self.items.append((key, value))

    def append(self, member: Any) -> None:
        self.members.append(member)

    def extend(self, members: List[Any]) -> None:
        self.members.extend(members)


#: The objects of the pickle that is being read. Only one thread of a process describes pickles.
_made: List["weakref.ref[Described]"] = []


class _Reader(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:
        # Each version of cloudpickle has its functions in other modules.
        is_helper = module.partition(".")[0] == "cloudpickle"
        return _named(f"cloudpickle.{name}" if is_helper else f"{module}.{name}")


def describe(pickled: bytes) -> Any:
    """Give built-in values and `Described` objects. Raises an error unless they show all of a pickle."""
    stream = io.BytesIO(pickled)
    try:
        value = _Reader(stream).load()
        # A pickle drops the result of a call that it makes only for its effect on another object.
        if stream.read(1) or any(made() is None for made in _made):
            raise pickle.UnpicklingError("the value does not show all of its pickle")
    finally:
        _made.clear()
    return value


@functools.lru_cache(maxsize=1024)
def _named(name: str) -> Any:
    members = {"name": name, "is_set": name in _SETS, "is_mapping": name in _MAPPINGS}
    return type("Named", (Described,), members)


def _call(maker: Any, arguments: Tuple[Any, ...], keywords: int) -> Any:
    """Describe the result of a call. The last argument has the ``keywords``, if there are any."""
    helper = maker.name[len("cloudpickle.") :] if maker.name.startswith("cloudpickle.") else ""
    if helper in _SETTERS:
        target, *state = arguments
        (target.definition if isinstance(target, type) else target.states).append(state)  # type: ignore[attr-defined]
        return target
    if helper in _ID_AT:
        definition = [maker, *arguments[: _ID_AT[helper]], *arguments[_ID_AT[helper] + 1 :]]
        bases = arguments[2] if helper == "_make_skeleton_class" else ()
        return _defined(arguments[1], bases, definition)
    if helper == "_builtin_type" and arguments[0] in ("ClassType", "TypeType"):
        return _named("builtins.type")
    # Early versions of cloudpickle call the metaclass themselves.
    if maker.name in _METACLASSES and len(arguments) == 3:
        return _defined(arguments[0], arguments[1], [maker, *arguments])
    described = object.__new__(Described)
    described.maker = maker
    described.arguments = (keywords, *arguments)
    described.states, described.members, described.items = [], [], []
    # An import changes no value.
    if helper != "subimport":
        _made.append(weakref.ref(described))
    return described


def _defined(name: str, bases: Tuple[Any, ...], definition: List[Any]) -> Any:
    members = {
        "name": f"class {name}",
        "definition": definition,
        "is_set": any(base.is_set for base in bases),
        "is_mapping": any(base.is_mapping for base in bases),
    }
    return type("Defined", (Described,), members)
