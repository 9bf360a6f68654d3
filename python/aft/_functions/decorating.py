"""The decorator `transactional`, and its types."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, Protocol, TypeVar, overload

from aft._functions.calls import is_coroutine_function
from aft._functions.decorated import Options
from aft.policy import DUPLICATE_WAIT_S, RUN_DEADLINE_S, Isolation, Nested, RetryPolicy
from aft.results import Serializer

if TYPE_CHECKING:
    from aft.aio import AsyncClient, AsyncTransaction, AsyncTransactional
    from aft.aio._decorator import AsyncTransactionalClassMethod, AsyncTransactionalMethod
    from aft.client import Client
    from aft.decorator import Transactional, TransactionalClassMethod, TransactionalMethod
    from aft.transaction import Transaction

T = TypeVar("T")


P = ParamSpec("P")


class Decorator(Protocol):
    """The type of ``transactional(...)`` with options."""

    @overload
    def __call__(
        self, function: Callable[Concatenate[Transaction[Any], P], T], /
    ) -> Transactional[P, T]: ...

    @overload
    def __call__(
        self, function: Callable[Concatenate[AsyncTransaction[Any], P], Awaitable[T]], /
    ) -> AsyncTransactional[P, T]: ...

    @overload
    def __call__(
        self, function: Callable[Concatenate[Any, Transaction[Any], P], T], /
    ) -> TransactionalMethod[P, T]: ...

    @overload
    def __call__(
        self, function: Callable[Concatenate[Any, AsyncTransaction[Any], P], Awaitable[T]], /
    ) -> AsyncTransactionalMethod[P, T]: ...

    @overload
    def __call__(
        self, function: classmethod[Any, Concatenate[Transaction[Any], P], T], /
    ) -> TransactionalClassMethod[P, T]: ...

    @overload
    def __call__(
        self, function: classmethod[Any, Concatenate[AsyncTransaction[Any], P], Awaitable[T]], /
    ) -> AsyncTransactionalClassMethod[P, T]: ...


@overload
def transactional(function: Callable[Concatenate[Transaction[Any], P], T], /) -> Transactional[P, T]: ...


@overload
def transactional(
    function: Callable[Concatenate[AsyncTransaction[Any], P], Awaitable[T]], /
) -> AsyncTransactional[P, T]: ...


@overload
def transactional(
    function: Callable[Concatenate[Any, Transaction[Any], P], T], /
) -> TransactionalMethod[P, T]: ...


@overload
def transactional(
    function: Callable[Concatenate[Any, AsyncTransaction[Any], P], Awaitable[T]], /
) -> AsyncTransactionalMethod[P, T]: ...


@overload
def transactional(
    function: classmethod[Any, Concatenate[Transaction[Any], P], T], /
) -> TransactionalClassMethod[P, T]: ...


@overload
def transactional(
    function: classmethod[Any, Concatenate[AsyncTransaction[Any], P], Awaitable[T]], /
) -> AsyncTransactionalClassMethod[P, T]: ...


@overload
def transactional(
    *,
    client: Client[Any] | AsyncClient[Any] | Callable[[], Client[Any] | AsyncClient[Any]] | None = None,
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
    client: Client[Any] | AsyncClient[Any] | Callable[[], Client[Any] | AsyncClient[Any]] | None = None,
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
    """Make a function, a coroutine function or a method run in a transaction at each call.

    The function takes the transaction as its first argument, a method after ``self`` or ``cls``. Callers
    leave this argument out, and ``inspect.signature`` does not show it. A generator function raises
    ``WrongType``.

    ``client`` is a client or a function that returns one; a coroutine function needs an `AsyncClient`.
    The default is `default_client`.

    ``once`` raises ``IdReused`` if its id has taken effect with another ``name``. The default is the
    module and the qualified name of the function, so give the earlier name after a rename.

    The return annotation takes the place of ``returns``. Before a retry, a stream among the arguments or
    variables is rewound. If the first run has used an iterator, or a stream that cannot seek, the call
    raises ``InvalidRequest``, and its id stays open.

    ``fingerprint`` and ``keys`` are functions of the arguments that callers pass. Their values and the
    other options are those of `Client.run`.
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
        return _decorate(function, options)
    return lambda wrapped: _decorate(wrapped, options)


def _decorate(function: Any, options: Options) -> Any:
    plain = getattr(function, "__func__", function)
    if not is_coroutine_function(plain):
        from aft.decorator import Transactional  # It imports this module.

        return Transactional(function, options)
    # Programs without coroutines do not pay for the import of asyncio.
    from aft.aio import AsyncTransactional

    return AsyncTransactional(function, options)
