"""A function of a plan can run on another sidecar than that of its own client.

Calls join only a transaction on their sidecar. So during that function, the maps and decorated
functions of its own client take the other sidecar, too, if both are known to have one store.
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
    own_address: object
    driver: Any


_current: ContextVar[_StandIn | None] = ContextVar("aft_stand_in", default=None)


def store_of(transport: object) -> object:
    """Give what names the store of a child of `aft.start`. ``None`` for any other sidecar."""
    child = getattr(transport, "child", None)
    return None if child is None else child.store_and_flags


def have_one_store(transport: Any, other: Any) -> bool:
    """Whether two sidecars are known to have the same store."""
    store = store_of(transport)
    return transport.address == other.address or (store is not None and store == store_of(other))


@contextlib.contextmanager
def standing_in(function_name: str, own_address: object, driver: object) -> Iterator[None]:
    """Run a function on ``driver``, in place of the sidecar at ``own_address``."""
    outer = _current.set(_StandIn(function_name, own_address, driver))
    try:
        yield
    finally:
        _current.reset(outer)


def driver_for(own: DriverT, transport: Any) -> DriverT:
    """Give the driver for a call of the client with this driver and transport."""
    stand_in = _current.get()
    if stand_in is None or stand_in.own_address != transport.address:
        _warn_of_twin(transport)
        return own
    if type(stand_in.driver) is type(own) and have_one_store(transport, stand_in.driver.transport):
        driver: DriverT = stand_in.driver
        return driver
    warn_once(
        "%s runs on another sidecar than its own client, whose maps and decorated functions therefore "
        "commit by themselves: give the plan and the function one client, or use txn",
        stand_in.function_name,
    )
    return own


def _warn_of_twin(transport: Any) -> None:
    """Two calls of `aft.start` with one URL look like one client, and their calls do not join."""
    running = [
        block.attempt._sidecar
        for block in nesting.open_blocks()
        if block.is_open and block.attempt.is_running and block.includes_caller()
    ]
    if all(sidecar.address != transport.address for sidecar in running) and any(
        have_one_store(transport, sidecar) for sidecar in running
    ):
        warn_once(
            "a call on the sidecar in %s commits by itself, although a transaction runs on another "
            "sidecar of its store: call aft.start once and share its client, or say nested='separate'",
            str(transport.address),
        )


@functools.lru_cache(maxsize=1000)
def warn_once(text: str, subject: str) -> None:
    """Warn of a function or a sidecar, and not at each of its calls."""
    _telemetry.logger().warning(text, subject)
