"""Pickles deployed functions: those of modules as names, and those of a main script with their code."""

import contextlib
import io
import os
import pickle
import sys
import types
from importlib import import_module
from typing import AbstractSet, Any, AnyStr, Callable, Dict, Iterator, List, NamedTuple, Set, Tuple

from .._code.names import SCRIPT, classes_in, is_found_by_name, recipe_for
from .._code.pickles import PROTOCOL
from .origins import closure_of
from .stand_ins import Names, StandIns

#: A class that a function does not mention is not worth more than this.
_SPARE_BYTES_MAX = 1 << 20
#: A shorter value of an environment variable, such as `true`, is equal to a constant only by chance.
_SECRET_CHARACTERS_MIN = 12
#: How many objects the search for the cause of a failure tries to pickle.
_SUSPECTS_MAX = 200
#: Cloudpickle has its own ways for these.
_COPIED = type, types.FunctionType, types.MethodType, type(AnyStr)


class Pickled(NamedTuple):
    """The pickle of a function."""

    body: bytes
    #: Whether it has code of the main script, and the qualified names of the script's classes in it.
    uses_script: bool
    script_classes: Set[str]


class FunctionPickler:
    """Pickles the functions of a release that has the source of these modules."""

    def __init__(self, modules: AbstractSet[str]) -> None:
        self._names = Names(modules)

    def dump(self, name: str, function: Any) -> Pickled:
        """Pickle a function. Raises ``TypeError``, with the name of what cannot be pickled."""
        with self._naming_the_cause(f"the function {name!r}", function):
            return self._dump_with_classes(function, frozenset())

    def dump_result(self, name: str, result: Any) -> bytes:
        """Pickle an invalid result. Like a value of the function, it names the classes of the script."""

        def name_of_class(value: Any) -> Any:
            return recipe_for(SCRIPT, value.__qualname__) if _is_script_class(value) else None

        with self._naming_the_cause(f"an invalid result of {name!r}", result):
            return self._dump(result, name_of_class)

    def dump_script_classes(self) -> Dict[str, bytes]:
        """Pickle each class of the script by itself, unless that fails or is not safe."""
        # The author has not chosen to deploy these classes, so they must not store the shell's secrets.
        secrets = {value for value in os.environ.values() if len(value) >= _SECRET_CHARACTERS_MIN}
        pickled = {}
        for qualname, script_class in classes_in(sys.modules[SCRIPT]).items():
            with contextlib.suppress(Exception):
                pickled[qualname] = self._dump_with_classes(script_class, secrets).body
        return {qualname: body for qualname, body in pickled.items() if len(body) <= _SPARE_BYTES_MAX}

    def _dump_with_classes(self, target: Any, secrets: AbstractSet[str]) -> Pickled:
        script_classes: Dict[str, type] = {}
        script_functions: List[Any] = []

        def note(value: Any) -> None:
            if type(value) is str and value in secrets:
                raise pickle.PicklingError("it has the value of an environment variable")
            if _is_script_class(value):
                script_classes.setdefault(value.__qualname__, value)
            elif type(value) is types.FunctionType and value.__globals__ is vars(sys.modules[SCRIPT]):
                script_functions.append(value)

        # The dict is complete by the time the pickler reaches it.
        body = self._dump((target, script_classes), note)
        return Pickled(body, bool(script_classes or script_functions), set(script_classes))

    def _dump(self, value: Any, replace: Callable[[Any], Any]) -> bytes:
        base: Any = import_module("cloudpickle").CloudPickler

        class Pickler(base):  # type: ignore[misc]
            def persistent_id(self, part: Any) -> Any:
                """Each version of cloudpickle has this hook. An executor takes the id as the object."""
                stand_in = replace(part) or stand_ins.replace(part)
                if stand_in is None:
                    _check_name_of(part)
                return stand_in

        stream = io.BytesIO()
        pickler = Pickler(stream, PROTOCOL)
        stand_ins = StandIns(self._names, pickler)
        pickler.dump(value)
        return stream.getvalue()

    @contextlib.contextmanager
    def _naming_the_cause(self, subject: str, value: Any) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            name, culprit = self._find_culprit(value)
            what = f"{name!r}, an object of" if name else "an object of"
            raise TypeError(
                f"cannot deploy {subject}, because it uses {what} type {type(culprit).__name__}, which "
                f"cannot be pickled: {error}. Move that object and its users to a module, which is "
                "deployed as source"
            ) from error

    def _find_culprit(self, value: Any) -> Tuple[str, Any]:
        """Follow the variables that cannot be pickled, up to the last one that the user has named."""
        name = ""
        tried = {id(value): value}
        while len(tried) < _SUSPECTS_MAX:
            suspects = [(key, part) for key, part in _variables_of(value) if id(part) not in tried]
            failing = next(((key, part) for key, part in suspects if not self._can_dump(part)), None)
            if failing is None:
                break
            name, value = failing[0] or name, failing[1]
            tried[id(value)] = value
        return name, value

    def _can_dump(self, value: Any) -> bool:
        try:
            self._dump(value, lambda _: None)
        except Exception:
            return False
        return True


def _is_script_class(value: Any) -> bool:
    return issubclass(type(value), type) and value.__module__ == SCRIPT and is_found_by_name(value)


def _check_name_of(value: Any) -> None:
    """Refuse an object that pickles itself as a name in the script, which no executor has."""
    kind: Any = type(value)
    if issubclass(kind, _COPIED) or kind.__reduce__ is object.__reduce__:
        return
    name = value.__reduce__() if getattr(value, "__module__", None) == SCRIPT else None
    if isinstance(name, str):
        raise pickle.PicklingError(f"the pickle of {name!r} is only a name in the main script")


def _variables_of(value: Any) -> List[Tuple[str, Any]]:
    """List what a function or a class refers to. The data of other objects goes by the object's name."""
    if isinstance(value, types.FunctionType):
        used = [name for name in _names_in(value.__code__) if name in value.__globals__]
        held = {name: value.__globals__[name] for name in used}
        defaults = [*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values()]
        variables = [*held.items(), *closure_of(value).items(), *(("", part) for part in defaults)]
        # The variables of a library's decorator mean nothing to the user.
        is_users = value.__globals__ is vars(sys.modules[SCRIPT]) or value.__module__ != SCRIPT
        return variables if is_users else []
    if isinstance(value, type):
        attributes = [item for item in vars(value).items() if not item[0].startswith("_abc_")]
        members = [(f"{value.__name__}.{name}", part) for name, part in attributes]
        return [*members, *((base.__name__, base) for base in value.__bases__)]
    if type(value) is tuple:
        return [("", part) for part in value]
    wrapped = [getattr(value, name, None) for name in ("__func__", "__wrapped__", "fget", "func")]
    return [("", part) for part in wrapped if isinstance(part, types.FunctionType)]


def _names_in(code: types.CodeType) -> List[str]:
    inner = [constant for constant in code.co_consts if isinstance(constant, types.CodeType)]
    return [*code.co_names, *(name for constant in inner for name in _names_in(constant))]
