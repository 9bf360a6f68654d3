"""The stores that `aft.start` has opened in this process, for decorated functions without a client."""

from __future__ import annotations

import copy
import os
import weakref
from typing import TYPE_CHECKING, Any

from aft._child import TEST_VARIABLE
from aft.errors import InvalidRequest

if TYPE_CHECKING:
    from aft._flows.base.settings import Settings
    from aft._transport.child import ChildTransport


class _Start:
    """One call of `aft.start`. It does not keep the child alive."""

    def __init__(self, transport: ChildTransport, settings: Settings) -> None:
        self.transport = weakref.ref(transport)
        self.directory, self.child = transport.directory, copy.copy(transport.child)
        self.settings = settings
        self.clients: dict[type, Any] = {}

    def client(self, kind: Any, driver: Any) -> Any:
        from aft._transport.child import ChildTransport

        if kind not in self.clients:
            own = self.transport()
            # The program may have dropped the client. A child then starts with the first request.
            transport = own.another() if own else ChildTransport(self.directory, self.child)
            self.clients[kind] = kind._with_driver(driver(transport), self.settings)
        return self.clients[kind]


_starts: list[_Start] = []


def note_start(transport: ChildTransport, settings: Settings) -> None:
    """Note a new client. It takes the place of those that the program has dropped."""
    _starts[:] = [*(start for start in _starts if start.transport()), _Start(transport, settings)]


def note_close(transport: ChildTransport) -> None:
    """Forget a client, and close the clients that share its child."""
    for start in [start for start in _starts if start.transport() is transport]:
        _starts.remove(start)
        for client in start.clients.values():
            client._driver.close()


def has_starts() -> bool:
    """Whether `aft.start` has given a client that is not closed."""
    return bool(_starts)


def client_of(kind: Any) -> Any:
    """Give a client of this kind with the store and the options of the first open `aft.start`."""
    starts = [start for start in _starts if start.transport()] or _starts[-1:]
    if any(start.child.store != starts[0].child.store for start in starts):
        if os.environ.get(TEST_VARIABLE):
            # All of them lead to the sidecar of the test, and the test has made the last one.
            return starts[-1].client(kind, _driver_of(kind))
        raise InvalidRequest(
            "aft.start has opened several stores: choose one with aft.use(client), or give the "
            "decorator a client"
        )
    return starts[0].client(kind, _driver_of(kind))


def _driver_of(kind: type) -> type:
    from aft._transport.driver import Driver
    from aft.client import Client

    if issubclass(kind, Client):
        return Driver
    # Programs without coroutines do not pay for the import of asyncio.
    from aft.aio._transports import AsyncDriver

    return AsyncDriver
