# Generated from aio/_decorator.py by tools/generate_blocking.py. Do not edit.
"""A decorator for functions that run in a transaction whenever they are called."""

from __future__ import annotations

import functools
import types
from collections.abc import Callable, Iterable
from datetime import timedelta
from typing import Any, Concatenate, Generic, ParamSpec, Protocol, TypeVar, cast, overload

from aft._functions import calls, defaults, typed
from aft._functions.decorated import Decorated, Options, is_class_method_call
from aft._functions.streams import renewing
from aft.client import Client
from aft.errors import AlreadyCommitted, WrongType
from aft.ids import checked_id
from aft.policy import DUPLICATE_WAIT_S, RUN_DEADLINE_S, Isolation, Nested, RetryPolicy
from aft.results import Result, Serializer
from aft.transaction import Transaction

__all__ = ["Transactional", "transactional"]

P = ParamSpec("P")
T = TypeVar("T")


def default_client() -> Client[Any]:
    """Give the client of decorated functions that name none: see `aft.use`."""
    return defaults.client_of(Client)


class Transactional(Decorated, Generic[P, T]):
    """A decorated function. Callers leave out its first argument, the transaction."""

    def __init__(
        self,
        function: Callable[Concatenate[Transaction[Any], P], T],
        client: Client[Any] | Callable[[], Client[Any]] | Options | None = None,
        retries: int | RetryPolicy | None = None,
        deadline: float = RUN_DEADLINE_S,
        *,
        options: Options | None = None,
    ) -> None:
        """Decorate a function as `transactional` does. ``options`` replaces the rest."""
        if options is None:
            options = client if isinstance(client, Options) else Options(client, retries, deadline)
        super().__init__(function, options)
        calls.check_function(self._function)

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> T:
        """Run the function in a transaction, or in the one that runs already, and return its value."""
        result = self._run(None, *args, **kwargs)
        if result.replayed:
            raise AlreadyCommitted("the function ended its transaction and then failed", result.id)
        return cast(T, result.value)

    def once(self, id: str, /, *args: P.args, **kwargs: P.kwargs) -> Result[T]:  # noqa: A002
        """Run the function under an id of yours, unless that id has taken effect already.

        If it has, the result has the value that the first run returned.
        """
        return self._run(checked_id(id), *args, **kwargs)

    def __get__(self, instance: object, owner: type | None = None) -> Transactional[P, T]:
        """Bind a method, which takes the transaction after ``self``. A static method is not bound."""
        if not self._is_method:
            return self
        if self._is_class_method:
            instance = owner
        if instance is None:
            return self._unbound
        bound: Transactional[P, T]
        bound = Transactional(types.MethodType(self._function, instance), self._options)
        bound._taken_from = instance, self._attribute
        return bound

    @functools.cached_property
    def _unbound(self) -> Transactional[P, T]:
        """The method as an attribute of its class: callers pass the instance first."""

        @functools.wraps(self._function)
        def method(txn: Transaction[Any], /, *args: Any, **kwargs: Any) -> T:
            if args and self._owner_class is not None and isinstance(args[0], self._owner_class):
                args = (args[0], txn, *args[1:])
            else:
                args = (txn, *args)
            value: T = self._function(*args, **kwargs)
            return value

        unbound: Transactional[P, T] = Transactional(method, self._options)
        if self._owner_class is not None:
            unbound._taken_from = self._owner_class, self._attribute
        return unbound

    def _run(
        self,
        id: str | None,  # noqa: A002
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Result[T]:
        options = self._options

        def call(txn: Transaction[Any]) -> T:
            return self._call(txn, args, kwargs)

        setattr(call, calls.OPERATION, options.name)
        if id is not None:
            setattr(call, calls.RETURNS, functools.partial(typed.annotation_of, self._function))
        return self._chosen_client().run(
            renewing(call, args, kwargs, self._function),
            id=id,
            **options.of_run(id is not None, args, kwargs),
        )

    def _call(self, txn: Transaction[Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> T:
        has_receiver = is_class_method_call(self, args)
        args = (args[0], txn, *args[1:]) if has_receiver else (txn, *args)
        call: Callable[..., T] = self._function
        return call(*args, **kwargs)

    def _chosen_client(self) -> Client[Any]:
        given = self._options.client
        if given is None:
            return default_client()
        client = given() if callable(given) and not isinstance(given, Client) else given
        if not defaults.is_of_kind(client, Client):
            raise WrongType(f"{self!r} needs an aft.Client, not {type(client).__name__}")
        return cast("Client[Any]", client)


class TransactionalMethod(Protocol[P, T]):
    """The type of a decorated method: called without ``self`` and the transaction."""

    @overload
    def __get__(self, instance: None, owner: type, /) -> Transactional[..., T]: ...

    @overload
    def __get__(self, instance: object, owner: type | None = None, /) -> Transactional[P, T]: ...


class TransactionalClassMethod(Protocol[P, T]):
    """The type of a decorated class method: called without the class and the transaction."""

    def __get__(self, instance: object, owner: type | None = None, /) -> Transactional[P, T]: ...


class Decorator(Protocol):
    """The type of ``transactional(...)`` with options."""

    @overload
    def __call__(
        self, function: Callable[Concatenate[Transaction[Any], P], T], /
    ) -> Transactional[P, T]: ...

    @overload
    def __call__(
        self, function: Callable[Concatenate[Any, Transaction[Any], P], T], /
    ) -> TransactionalMethod[P, T]: ...

    @overload
    def __call__(
        self, function: classmethod[Any, Concatenate[Transaction[Any], P], T], /
    ) -> TransactionalClassMethod[P, T]: ...


@overload
def transactional(function: Callable[Concatenate[Transaction[Any], P], T], /) -> Transactional[P, T]: ...


@overload
def transactional(
    function: Callable[Concatenate[Any, Transaction[Any], P], T], /
) -> TransactionalMethod[P, T]: ...


@overload
def transactional(
    function: classmethod[Any, Concatenate[Transaction[Any], P], T], /
) -> TransactionalClassMethod[P, T]: ...


@overload
def transactional(
    *,
    client: Client[Any] | Callable[[], Client[Any]] | None = None,
    retries: int | RetryPolicy | None = None,
    deadline: float = RUN_DEADLINE_S,
    isolation: Isolation | None = None,
    serializer: Serializer | None = "auto",
    fingerprint: Callable[..., str | bytes] | None = None,
    nested: Nested | None = None,
    name: str | None = None,
    scope: str | None = None,
    keys: Callable[..., Iterable[str]] | None = None,
    wait: float = DUPLICATE_WAIT_S,
    fresh: bool | None = None,
    remember: float | timedelta | None = None,
) -> Decorator: ...


def transactional(
    function: Any = None,
    /,
    *,
    client: Client[Any] | Callable[[], Client[Any]] | None = None,
    retries: int | RetryPolicy | None = None,
    deadline: float = RUN_DEADLINE_S,
    isolation: Isolation | None = None,
    serializer: Serializer | None = "auto",
    fingerprint: Callable[..., str | bytes] | None = None,
    nested: Nested | None = None,
    name: str | None = None,
    scope: str | None = None,
    keys: Callable[..., Iterable[str]] | None = None,
    wait: float = DUPLICATE_WAIT_S,
    fresh: bool | None = None,
    remember: float | timedelta | None = None,
) -> Any:
    """Make a function run in a transaction at each call, as `Client.run` does.

    The function takes the transaction as its first argument; callers leave this argument out. ``client``
    is a client or a function that returns one. The default is `default_client`.

    The other options are those of `aft.transactional`.
    """
    options = Options(
        client,
        retries,
        deadline,
        isolation,
        serializer,
        fingerprint,
        nested,
        name,
        scope,
        keys,
        wait,
        fresh,
        remember,
    )
    if function is not None:
        return Transactional(function, options)
    return lambda wrapped: Transactional(wrapped, options)
