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
from aft._flows import nesting

DriverT = TypeVar("DriverT")


class _StandIn(NamedTuple):
    function_name: str
    #: The drivers of the function's own client, and of the client on which the function runs.
    own: Any
    chosen: Any


_current: ContextVar[_StandIn | None] = ContextVar("aft_stand_in", default=None)


def child_of(transport: object) -> Any:
    """Give the child of a client of `aft.start`, or ``None`` for any other sidecar."""
    return getattr(transport, "child", None)


def have_one_store(transport: Any, other: Any) -> bool:
    """Whether two sidecars are known to have the same store."""
    if transport.address == other.address:
        return True
    child, other_child = child_of(transport), child_of(other)
    return bool(child and other_child and child.store_and_flags == other_child.store_and_flags)


def may_have_one_store(transport: Any, other: Any) -> bool:
    """Whether two sidecars have one store, or at least one URL. A flag can name another schema."""
    child, other_child = child_of(transport), child_of(other)
    url = child and child.public_url
    return bool(url and other_child and url == other_child.public_url) or have_one_store(
        transport, other
    )


@contextlib.contextmanager
def standing_in(function_name: str, own: object, chosen: object) -> Iterator[None]:
    """Run a function on the driver ``chosen``, in place of its ``own`` one."""
    outer = _current.set(_StandIn(function_name, own, chosen))
    try:
        yield
    finally:
        _current.reset(outer)


def driver_for(given: DriverT, transport: Any) -> DriverT:
    """Give the driver for a call that may join a transaction. ``given`` is that of the call's client."""
    stand_in = _current.get()
    sides = () if stand_in is None else (stand_in.own, stand_in.chosen)
    drivers = {side.transport.address: side for side in sides}
    if stand_in is None or transport.address not in drivers:
        _warn_of_twin(transport)
        return given
    addresses = (block.address for block in reversed(nesting.open_blocks()) if block.concerns_caller())
    innermost = next((address for address in addresses if address in drivers), transport.address)
    if innermost == transport.address:
        return given
    driver: DriverT = drivers[innermost]
    if type(driver) is type(given) and have_one_store(stand_in.own.transport, stand_in.chosen.transport):
        return driver
    warn_once(
        "%s runs on another sidecar than its own client, whose maps and decorated functions therefore "
        "commit by themselves: give the plan and the function one client, or use txn",
        stand_in.function_name,
    )
    return given


def _warn_of_twin(transport: Any) -> None:
    """Two calls of `aft.start` with one URL look like one client, and their calls do not join."""
    for block in reversed(nesting.open_blocks()):
        sidecar = block.attempt._sidecar
        if block.address == transport.address:
            return
        if may_have_one_store(transport, sidecar) and block.concerns_caller():
            warn_once(
                "a call on the sidecar in %s misses the transaction around it, and commits by itself or "
                "with an outer one: call aft.start once and share its client, or say nested='separate'",
                str(transport.address),
            )
            return


@functools.lru_cache(maxsize=1000)
def warn_once(text: str, subject: str) -> None:
    """Warn of a function or a sidecar, and not at each of its calls."""
    _telemetry.logger().warning(text, subject)
