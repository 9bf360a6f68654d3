"""The decorator ``aft.transactional``, for plain functions and for coroutine functions."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, Protocol, TypeVar, overload

from aft import _user_functions
from aft._decorated import Options
from aft._isolation import Isolation
from aft._nesting import Nested
from aft._operations import RUN_DEADLINE_S
from aft._stored_results import Serializer
from aft.client import Client
from aft.decorator import Transactional, TransactionalClassMethod, TransactionalMethod
from aft.policy import RetryPolicy
from aft.transaction import Transaction

if TYPE_CHECKING:
    from aft.aio import AsyncClient, AsyncTransaction, AsyncTransactional
    from aft.aio._decorator import AsyncTransactionalClassMethod, AsyncTransactionalMethod

__all__ = ["transactional"]

P = ParamSpec("P")
T = TypeVar("T")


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
) -> Any:
    """Make a function, a coroutine function or a method run in a transaction at each call.

    The function takes the transaction as its first argument, a method after ``self`` or ``cls``. Callers
    leave this argument out, and ``inspect.signature`` does not show it. A generator function raises
    ``WrongType``.

    ``client`` is a client or a function that returns one; a coroutine function needs an `AsyncClient`.
    The default is the client of `use`, or else a client of the sidecar that ``AFT_IPC_DIR`` names.

    ``fingerprint`` makes a text of the arguments that callers pass to ``once``. If the id has taken
    effect with another text, ``InvalidRequest`` is raised. The other options are those of `Client.run`.
    """
    options = Options(client, retries, deadline, isolation, serializer, fingerprint, nested)
    if function is not None:
        return _decorate(function, options)
    return lambda wrapped: _decorate(wrapped, options)


def _decorate(function: Any, options: Options) -> Any:
    plain = getattr(function, "__func__", function)
    if not _user_functions.is_coroutine_function(plain):
        return Transactional(function, options)
    # Programs without coroutines do not pay for the import of asyncio.
    from aft.aio import AsyncTransactional

    return AsyncTransactional(function, options)
