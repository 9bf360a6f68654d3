"""Checks and calls the user's functions. One that leaves work for after the transaction is refused."""

from __future__ import annotations

import functools
import inspect
import types
from collections.abc import Callable
from typing import Any

from aft._protocol.flow import shielded
from aft.errors import WrongType, quoted

OPERATION = "_aft_operation"
"""By this attribute a function tells `run` its name. A subclass's ``run`` may lack ``name``."""

RETURNS = "_aft_returns"
"""By this attribute a function tells `run` how to find the type of its value."""

_FINISHED = (type(None), bool, int, float, str, bytes, list, tuple, dict)
"""The usual types of values. These never stand for work that is not done yet."""

_DEFERRING = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR
"""Flags of code that does nothing yet when it is called."""


def given(**options: Any) -> dict[str, Any]:
    """Leave out the options that are ``None``: a subclass may override a method without them."""
    return {name: value for name, value in options.items() if value is not None}


def check_function(function: Callable[..., Any]) -> None:
    """Refuse generator functions and coroutine functions: calling them does no work yet."""
    if type(function) is types.FunctionType and not function.__code__.co_flags & _DEFERRING:
        return
    check_coroutine_function(function)
    if is_coroutine_function(function):
        raise WrongType(
            f"{_name(function)} is a coroutine function, and calling it does nothing yet: use aft.aio, "
            "or give a plain function"
        )


def check_coroutine_function(function: Callable[..., Any]) -> None:
    """Refuse generator functions: calling them does no work yet."""
    _refuse_generators(_callables_of(function), function)


def is_coroutine_function(function: Callable[..., Any]) -> bool:
    """Whether a call of a function, a partial or an object gives a coroutine."""
    return any(map(inspect.iscoroutinefunction, _callables_of(function)))


def _callables_of(function: Callable[..., Any]) -> tuple[Any, Any]:
    """Find the function itself and, for an object of a user's class, the ``__call__`` of the class."""
    if not callable(function):
        raise WrongType(f"a function is needed, not {quoted(function)}")
    function = unwrap(function)
    if isinstance(function, (types.FunctionType, types.MethodType)):
        return function, None
    return function, inspect.getattr_static(type(function), "__call__", None)


def _refuse_generators(callables: tuple[Any, Any], function: Callable[..., Any]) -> None:
    if any(inspect.isgeneratorfunction(one) or inspect.isasyncgenfunction(one) for one in callables):
        raise WrongType(
            f"{_name(function)} is a generator function, and calling it does nothing yet: give a "
            "function that does its work and returns"
        )


def unwrap(function: Callable[..., Any]) -> Callable[..., Any]:
    while isinstance(function, functools.partial):
        function = function.func
    return function


def _name(function: Callable[..., Any]) -> str:
    function = unwrap(function)
    return getattr(function, "__qualname__", None) or quoted(function)


def call_function(function: Callable[[], Any]) -> Any:
    """Call a function and check that its work is done."""
    value = shielded(function)
    return value if type(value) in _FINISHED else shielded(lambda: _finished(value))


async def call_coroutine_function(function: Callable[[], Any]) -> Any:
    """Call a coroutine function, await it and check that its work is done."""
    value = shielded(function)
    if not inspect.isawaitable(value):
        _finished(value)
        raise WrongType(
            f"the function returned {type(value).__name__!r}, which cannot be awaited, so the "
            "transaction was aborted: give a coroutine function, or use aft.Client"
        )
    return _finished(await value)


def _finished(value: Any) -> Any:
    """Return a function's value, unless the value stands for work that is not done yet."""
    if inspect.iscoroutine(value):
        value.close()
    elif not _is_pending(value):
        if _is_future(value):
            # A future that has ended. If its work has failed, this raises the error.
            value.result()
        return value
    raise WrongType(
        f"the function returned {type(value).__name__!r}, whose work would be done after the "
        "transaction, so it was aborted: do the work in the function, and return what came of it"
    )


def check_job_is_done(value: Any) -> None:
    """Raise if a handler's value stands for work that has failed, or that has not been done yet."""
    if type(value) in _FINISHED:
        return
    if _is_future(value) and value.done():
        value.result()
    elif _is_future(value) or inspect.isgenerator(value) or inspect.isasyncgen(value):
        raise WrongType(
            f"the handler returned {type(value).__name__!r}, whose work is not done, so the job has "
            "failed: do the work in the handler, or wait for it there"
        )


def _is_pending(value: Any) -> bool:
    """Whether a value does its work only when somebody uses it."""
    if inspect.isawaitable(value) or inspect.isasyncgen(value):
        return True
    module = type(value).__module__
    # Python's own iterators are lazy. Other iterators, such as a database cursor, may have done their
    # work.
    if module in {"builtins", "itertools"} and hasattr(value, "__next__"):
        return True
    is_context_manager = module == "contextlib" and hasattr(value, "gen")
    return is_context_manager or (_is_future(value) and not value.done())


def _is_future(value: object) -> bool:
    # Only the type tells: a record may answer for each attribute.
    return hasattr(type(value), "add_done_callback")
