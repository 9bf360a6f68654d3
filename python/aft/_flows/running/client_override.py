"""A function of a plan can run on another sidecar than that of its own client.

Calls join only a transaction on their sidecar. So during that function, the two clients count as one if
they are known to have one store: a call of either takes the sidecar of the innermost transaction.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Iterator
from contextvars import ContextVar
from typing import Any, NamedTuple, TypeVar

from aft import _telemetry
from aft._flows.running import nesting
from aft.errors import InvalidRequest

DriverT = TypeVar("DriverT")


class _Override(NamedTuple):
    function_name: str
    #: The drivers of the function's own client, and of the client on which the function runs.
    own: Any
    chosen: Any


_current: ContextVar[_Override | None] = ContextVar("aft_client_override", default=None)


def have_one_store(transport: Any, other: Any) -> bool:
    """Whether two sidecars are known to have the same store."""
    return transport.address == other.address or _children_agree("store_hash", transport, other)


def may_have_one_store(transport: Any, other: Any) -> bool:
    """Whether two sidecars have at least one kind of server. A store's URL has many spellings."""
    return transport.address == other.address or _children_agree("scheme", transport, other)


def _children_agree(subject: str, *transports: object) -> bool:
    """Only a child of `aft.start` tells anything of its store."""
    told = {getattr(getattr(transport, "child", None), subject, None) for transport in transports}
    return len(told) == 1 and None not in told


@contextlib.contextmanager
def overriding(function_name: str, own: object, chosen: object) -> Iterator[None]:
    """Run a function on the driver ``chosen``, in place of its ``own`` one."""
    outer = _current.set(_Override(function_name, own, chosen))
    try:
        yield
    finally:
        _current.reset(outer)


def driver_for(given: DriverT, transport: Any) -> DriverT:
    """Give the driver for a call that may join a transaction. ``given`` is that of the call's client."""
    override = _current.get()
    sides = () if override is None else (override.own, override.chosen)
    drivers = {side.transport.address: side for side in sides}
    if override is None or transport.address not in drivers:
        return given
    addresses = (block.address for block in reversed(nesting.open_blocks()) if block.concerns_caller())
    innermost = next((address for address in addresses if address in drivers), transport.address)
    if innermost == transport.address:
        return given
    driver: DriverT = drivers[innermost]
    if type(driver) is type(given) and have_one_store(override.own.transport, override.chosen.transport):
        return driver
    # On its own sidecar, the call would commit by itself, and would stay if the plan failed.
    raise InvalidRequest(
        f"{override.function_name} runs on another sidecar than its own client, whose maps and "
        "decorated functions cannot join its transaction, so this call did nothing: give the plan and "
        "the function one client, use txn, or call a decorated function with nested='separate'"
    )


@functools.lru_cache(maxsize=1000)
def warn_once(text: str, subject: str) -> None:
    """Warn of a function or a sidecar, and not at each of its calls."""
    _telemetry.logger().warning(text, subject)
