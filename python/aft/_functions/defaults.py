"""The clients of decorated functions that name none."""

from __future__ import annotations

import inspect
import os
from typing import TYPE_CHECKING, Any, TypeVar

from aft import _started
from aft._child import TEST_VARIABLE
from aft.errors import InvalidRequest, WrongType

if TYPE_CHECKING:
    from aft.aio import AsyncClient
    from aft.client import Client


C = TypeVar("C")

# No context variable: the threads and tasks that a program or a test starts use the same clients.
_chosen: tuple[object, ...] = ()
_of_environment: dict[type, Any] = {}
_stand_ins: tuple[object, ...] = ()
"""The clients of the fixture of pytest."""


class Choice:
    """The result of `use`. As a context manager, it restores the earlier default clients at its end."""

    def __init__(self, earlier: tuple[object, ...]) -> None:
        self._earlier = earlier

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        global _chosen
        _chosen = self._earlier


def use(*clients: Client[Any] | AsyncClient[Any]) -> Choice:
    """Set the default clients of this process: decorated functions without ``client=`` use them.

    Give a `Client` for plain functions, an `AsyncClient` for coroutine functions, or both. Without
    clients, the default is the store of `aft.start`, or else the sidecar that ``Client()`` finds at the
    next call. In a ``with`` statement, the choice ends with the block.
    """
    global _chosen
    kinds = [_is_asyncio(client) for client in clients]
    if len(set(kinds)) < len(kinds):
        raise InvalidRequest("aft.use takes at most one Client and one AsyncClient")
    earlier, _chosen = _chosen, clients
    forget()
    return Choice(earlier)


def forget() -> None:
    """Let the next call read ``AFT_IPC_DIR`` again."""
    _of_environment.clear()


def client_of(kind: type[C]) -> C:
    """Give the default client of a kind."""
    chosen = _chosen
    # The fixture redirects the client of `aft.start`, which has the program's codec and isolation.
    if _started.has_starts() and (not chosen or chosen == _stand_ins):
        _check_no_sidecar_is_named()
        started: C = _started.client_of(kind)
        return started
    for client in chosen:
        if isinstance(client, kind):
            return client
    if chosen:
        # The sidecar of the environment may be the real one, while a test has chosen a fake.
        raise InvalidRequest(
            f"aft.use has got no {kind.__name__}, and this function needs one: give it both kinds"
        )
    found: C = _of_environment.get(kind) or _of_environment.setdefault(kind, kind())
    return found


def opened_client(kind: type[C]) -> C | None:
    """Give the default client, if the program has opened it and it is not in doubt."""
    if not (_chosen or _started.has_starts()):
        return None
    try:
        return client_of(kind)
    except InvalidRequest:
        return None


def _check_no_sidecar_is_named() -> None:
    """Refuse to choose between the store that the program has started and that of the environment."""
    from aft._transport.directory import DIR_VARIABLE

    # Under the fixture of pytest, both lead to the sidecar of the test.
    if os.environ.get(DIR_VARIABLE) and not os.environ.get(TEST_VARIABLE):
        raise InvalidRequest(
            f"the function has not run, because aft.start has opened a store, and {DIR_VARIABLE} names "
            "a sidecar: choose one with aft.use(client), or give the decorator a client"
        )


def is_of_kind(client: object, kind: type) -> bool:
    """Whether an object can stand for a client of a kind. A wrapper needs only the method ``run``."""
    if isinstance(client, kind):
        return True
    is_of_other_kind = hasattr(type(client), "_with_driver")
    return hasattr(client, "run") and not is_of_other_kind


def _is_asyncio(client: object) -> bool:
    run = getattr(client, "run_dag", None)
    if run is None:
        raise WrongType(f"aft.use takes a Client or an AsyncClient, not {type(client).__name__}")
    return inspect.iscoroutinefunction(run)
