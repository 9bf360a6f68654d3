"""Makes a decorated function look like a function: it has a name and a signature, and can be pickled."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import inspect
import os
import sys
import types
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from aft._functions.calls import given, unwrap
from aft.policy import DUPLICATE_WAIT_S, RUN_DEADLINE_S, Isolation, Nested, RetryPolicy
from aft.results import Serializer

if TYPE_CHECKING:
    pass


def is_class_method_call(function: Any, args: tuple[Any, ...]) -> bool:
    """Whether a decorated function is called as a class method, with the class as its first argument.

    Since Python 3.13 ``classmethod`` calls the function that way, and does not bind it.
    """
    if not args or not isinstance(args[0], type):
        return False
    # Partials and callable objects have no name.
    name = getattr(function, "__name__", "")
    attributes = (vars(kind).get(name) for kind in args[0].__mro__)
    return any(isinstance(one, classmethod) and one.__func__ is function for one in attributes)


_COPIED = ("__module__", "__name__", "__qualname__", "__doc__")
_RECEIVERS = ("self", "cls")
"""A function whose first parameter has such a name takes the transaction second."""


@dataclass(frozen=True)
class Options:
    """The options of a decorated function, which `transactional` explains."""

    client: Any = None
    retries: int | RetryPolicy | None = None
    deadline: float = RUN_DEADLINE_S
    isolation: Isolation | None = None
    serializer: Serializer | None = "auto"
    fingerprint: Callable[..., str | bytes] | None = None
    nested: Nested | None = None
    name: str | None = None
    scope: str | None = None
    keys: Callable[..., Iterable[str]] | None = None
    wait: float = DUPLICATE_WAIT_S
    fresh: bool | None = None
    remember: float | timedelta | None = None

    def of_run(self, has_id: bool, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        """Give the arguments of ``run``, without defaults: a subclass's ``run`` may lack options."""
        chosen = given(isolation=self.isolation, nested=self.nested, fresh=self.fresh)
        if has_id:
            chosen |= given(scope=self.scope, remember=self.remember)
        if has_id and self.fingerprint is not None:
            chosen |= given(fingerprint=self.fingerprint(*args, **kwargs))
        if self.keys is not None:
            chosen["keys"] = self.keys(*args, **kwargs)
        if self.wait != DUPLICATE_WAIT_S:
            chosen["wait"] = self.wait
        if self.serializer != "auto":
            chosen["serializer"] = self.serializer
        return {"retries": self.retries, "deadline": self.deadline, **chosen}


class Decorated:
    """The part of a decorated function that is the same with and without asyncio."""

    def __init__(self, function: Callable[..., Any], options: Options) -> None:
        body: Any = function
        is_class_method = isinstance(body, classmethod)
        body = body.__func__ if is_class_method else body
        if options.name is None:
            options = dataclasses.replace(options, name=operation_of(body))
        self._wrap(body, options, is_class_method, None, "")

    def _wrap(
        self,
        function: Callable[..., Any],
        options: Options,
        is_class_method: bool,
        owner_class: type | None,
        attribute: str,
    ) -> None:
        functools.update_wrapper(self, function, _COPIED)  # type: ignore[arg-type]
        # Another decorator may have left a signature that shows the transaction.
        vars(self).pop("__signature__", None)
        # From Python 3.14 on, annotations can name what does not exist yet. `__getattr__` serves these.
        with contextlib.suppress(NameError, AttributeError):
            self.__annotations__ = _annotations_of(function)
        self._function = function
        self._options = options
        self._is_class_method = is_class_method
        #: The class in whose body the function was defined, if any, and the function's name there.
        self._owner_class = owner_class
        self._attribute = attribute or getattr(function, "__name__", "")
        #: The instance or class from which this method was taken, and the name of the attribute.
        self._taken_from: tuple[object, str] | None = None

    @property
    def _is_method(self) -> bool:
        """Whether the function takes an instance or a class first, if it is found in a class."""
        return not isinstance(self._function, (staticmethod, types.MethodType))

    def __set_name__(self, owner: type, name: str) -> None:
        """Learn the class whose method this is."""
        self._owner_class, self._attribute = owner, name

    def __repr__(self) -> str:
        return f"<transactional {getattr(self, '__qualname__', self._function)}>"

    if not TYPE_CHECKING:
        # Hidden from type checkers, which would accept every attribute otherwise.
        def __getattr__(self, name):
            """Give the attributes by which `inspect` and web frameworks recognize a function."""
            if name == "__signature__":
                return _without_transaction(inspect.signature(self._function))
            if name == "__annotations__":
                return _annotations_of(self._function)
            if name == "__globals__":
                return inspect.unwrap(self._function).__globals__
            if name in ("__code__", "__defaults__", "__kwdefaults__"):
                return getattr(type(self).__call__, name)
            raise AttributeError(f"a transactional function has no attribute {name!r}")

    def __reduce__(self) -> str | tuple[Any, ...]:
        """Pickle by name where a plain function is pickled by name, and by value elsewhere."""
        if self._taken_from is not None:
            return getattr, self._taken_from
        name: str = getattr(self, "__qualname__", "")
        has_name = _find(self.__module__, name) is self
        if has_name and self.__module__ != "__main__":
            return name
        # As state, and not as arguments: the function may refer to itself.
        return object.__new__, (type(self),), self._carrier if has_name else self._parts

    def __setstate__(self, state: Any) -> None:
        if isinstance(state, dict):
            # A pickle of 0.1.0.
            options = Options(state["_client"], state["_retries"], state["_deadline"])
            Decorated.__init__(self, state["_function"], options)
            return
        parts: Any = state if isinstance(state, tuple) else state()
        self._wrap(*parts)

    @property
    def _parts(self) -> tuple[Any, ...]:
        return self._function, self._options, self._is_class_method, self._owner_class, self._attribute

    @functools.cached_property
    def _carrier(self) -> Callable[[], tuple[Any, ...]]:
        """A plain function of the main program that returns the parts.

        ``pickle`` has to write a function of the main program by name, and ``cloudpickle`` by value.
        `__reduce__` does not know which of them calls it, but each treats this function in its own way.
        """
        parts = self._parts

        def carrier() -> tuple[Any, ...]:
            return parts

        carrier.__module__ = self.__module__
        carrier.__qualname__ = f"{self._function.__qualname__}._carrier"
        return carrier


def operation_of(function: Callable[..., Any]) -> str:
    """Name a function by its module and its qualified name, also if its module is the main program."""
    function = unwrap(function)
    named: Any = function if hasattr(function, "__qualname__") else type(function)
    module = getattr(named, "__module__", None)
    if module in ("__main__", "__mp_main__"):
        module = _imported_name(sys.modules.get(module))
    return f"{module}.{named.__qualname__}"


def _imported_name(main: object) -> str:
    """Give the name under which an import would find the main program."""
    spec, file = getattr(main, "__spec__", None), getattr(main, "__file__", None)
    if spec is not None:
        return str(spec.name)
    if file is None:
        return "__main__"
    folder, name = os.path.split(os.path.splitext(os.path.abspath(file))[0])
    while os.path.basename(folder) and os.path.isfile(os.path.join(folder, "__init__.py")):
        folder, package = os.path.split(folder)
        name = f"{package}.{name}"
    return str(name)


def _find(module: str, name: str) -> object:
    found: object = sys.modules.get(module)
    for part in name.split("."):
        found = getattr(found, part, None)
    return found


def _without_transaction(signature: inspect.Signature) -> inspect.Signature:
    parameters = list(signature.parameters.values())
    at = 1 if parameters and parameters[0].name in _RECEIVERS else 0
    if at < len(parameters) and parameters[at].kind is not inspect.Parameter.VAR_POSITIONAL:
        del parameters[at]
    return signature.replace(parameters=parameters)


def _annotations_of(function: Any) -> dict[str, Any]:
    """Leave out the transaction. This runs for each bound method, so it makes no signature."""
    code = inspect.unwrap(function).__code__
    names = code.co_varnames[: code.co_argcount]
    is_method = inspect.ismethod(function) or (names and names[0] in _RECEIVERS)
    hidden = names[1:2] if is_method else names[:1]
    return {name: one for name, one in function.__annotations__.items() if name not in hidden}
