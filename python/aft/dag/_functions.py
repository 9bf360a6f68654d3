"""Marks the functions that a DAG may call, and finds them by name."""

from __future__ import annotations

import importlib
from collections.abc import Callable, Iterable
from types import FunctionType, ModuleType
from typing import Any, TypeAlias, TypeVar

from aft import _user_functions
from aft.client import Client
from aft.decorator import default_client
from aft.errors import InvalidRequest, WrongType

F = TypeVar("F", bound=Callable[..., Any])

AnyFunction: TypeAlias = Callable[..., Any]

Source: TypeAlias = ModuleType | str | AnyFunction
"""Functions to serve: one function, a module, or the name of a module."""

_CLIENT = "_aft_dag_client"
"""The attribute that marks a function. Its value is the function's client, or ``None``."""


def function(body: F, /, *, client: Client[Any] | None = None) -> F:
    """Let DAGs call a function. The function takes the transaction as its first argument.

    The function uses ``client``, or else the default client of the process in which it runs. It stays a
    plain function: it is pickled as one, and other code can call it with a transaction.
    """
    if not isinstance(body, FunctionType):
        raise WrongType(f"a DAG calls plain functions, not {type(body).__name__!r}")
    _user_functions.check_function(body)
    setattr(body, _CLIENT, client)
    return body


def is_function(given: object) -> bool:
    """Whether an object is marked as a function of DAGs."""
    return isinstance(given, FunctionType) and _CLIENT in vars(given)


def check_is_function(given: object) -> None:
    """Refuse an object that is not marked as a function of DAGs."""
    if not is_function(given):
        name = getattr(given, "__qualname__", type(given).__name__)
        raise WrongType(f"{name} is no function of DAGs: add @client.function or @aft.dag.function")


def client_for(marked: AnyFunction, chosen: Client[Any] | None) -> Client[Any]:
    """Give the client of a function. A platform can choose another sidecar, but not another codec."""
    own: Client[Any] | None = getattr(marked, _CLIENT)
    if chosen is None:
        return own or default_client()
    return chosen if own is None else chosen.with_codec(own._settings.codec)


def name_of(marked: AnyFunction) -> str:
    """Give the name of a function in events and errors."""
    return f"{marked.__module__}.{marked.__qualname__}"


def by_name(sources: Iterable[Source]) -> dict[str, AnyFunction]:
    """List the marked functions of the sources."""
    found: dict[str, AnyFunction] = {}
    for one in (one for source in sources for one in _functions_in(source)):
        if found.setdefault(name_of(one), one) is not one:
            raise InvalidRequest(f"two functions have the name {name_of(one)}")
    if not found:
        raise InvalidRequest("there is no function to serve: name functions or their modules")
    return found


def _functions_in(source: Source) -> list[AnyFunction]:
    if isinstance(source, str):
        source = importlib.import_module(source)
    if not isinstance(source, ModuleType):
        check_is_function(source)
        return [source]
    functions = [one for one in vars(source).values() if is_function(one)]
    if not functions:
        raise InvalidRequest(
            f"the module {source.__name__} has no function with @client.function or @aft.dag.function"
        )
    return functions
