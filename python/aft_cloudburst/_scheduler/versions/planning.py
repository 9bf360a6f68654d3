"""Decides which executor loads which deployed function. It keeps no state, and does no I/O.

Schedulers that know the same executors decide alike. If they do not, a function gets a further replica.
"""

import zlib
from typing import Dict, List, Mapping, NamedTuple, Sequence, Tuple

from ..._protocol.versions import LOADED, LOADING, version_of


class Executor(NamedTuple):
    """An executor that lives, as its reports show it."""

    location: str
    #: The state of each deployed function.
    deployed: Mapping[str, str]
    has_registered_function: bool = False
    #: Whether it can serve calls now, and whether one function occupies it.
    is_ready: bool = True
    is_slow: bool = False

    def holds(self, function: str) -> bool:
        """Whether the function is loaded or loading here."""
        return self.deployed.get(function) in (LOADED, LOADING)

    @property
    def is_free(self) -> bool:
        """Whether it can take a function in cluster mode."""
        return not (self.has_registered_function or any(map(self.holds, self.deployed)))


class Order(NamedTuple):
    """The fields of `Needs` that differ between executors."""

    loads: Tuple[str, ...] = ()
    replaced: str = ""


class Mode(NamedTuple):
    """How many functions an executor takes, and how many executors a function gets."""

    is_local: bool
    pins_everywhere: bool = False


def plan(
    executors: Sequence[Executor], served: Sequence[str], staged: Sequence[str], mode: Mode
) -> Dict[str, Order]:
    """Give the orders for the functions that calls need, and for those of a deployment in progress."""
    planner = _Planner(executors, mode)
    for function in sorted(served):
        planner.provide(function, may_replace=True)
    for function in sorted(staged):
        planner.provide(function, may_replace=False)
    return planner.orders


class _Planner:
    def __init__(self, executors: Sequence[Executor], mode: Mode) -> None:
        self._executors = sorted(executors, key=lambda one: one.location)
        self._mode = mode
        self.orders: Dict[str, Order] = {}

    def provide(self, function: str, may_replace: bool) -> None:
        # An executor that has the function in any state has tried it a moment ago.
        fit = [one for one in self._executors if one.is_ready and function not in one.deployed]
        if not any(one.holds(function) for one in self._executors):
            self._provide_first(function, fit, may_replace)
        elif self._mode.pins_everywhere and self._is_proven(function):
            for one in fit:
                self._order(one, function)

    def _is_proven(self, function: str) -> bool:
        return any(one.deployed.get(function) == LOADED for one in self._executors)

    def _provide_first(self, function: str, fit: List[Executor], may_replace: bool) -> None:
        if self._mode.is_local:
            if fit:
                self._order(min(fit, key=lambda one: self._rank(one, function)), function)
            return
        fit = [one for one in fit if one.location not in self.orders]
        free = [one for one in fit if one.is_free]
        if free:
            self._order(min(free, key=lambda one: one.is_slow), function)
        elif may_replace:
            self._replace_replica(function, fit)

    def _rank(self, executor: Executor, function: str) -> Tuple[bool, int, int]:
        """Spread the functions of a version over the executors."""
        ordered = self.orders.get(executor.location, Order()).loads
        siblings = [one for one in (*executor.deployed, *ordered) if _is_sibling(one, function)]
        return executor.is_slow, len(siblings), zlib.crc32(f"{function} {executor.location}".encode())

    def _replace_replica(self, function: str, fit: List[Executor]) -> None:
        """Take an executor from a function that has an earlier one. So its first one always stays."""
        for executor in reversed(fit):
            for other in filter(executor.holds, executor.deployed):
                if next(one for one in self._executors if one.holds(other)) is not executor:
                    self.orders[executor.location] = Order((function,), other)
                    return

    def _order(self, executor: Executor, function: str) -> None:
        earlier = self.orders.get(executor.location, Order())
        self.orders[executor.location] = Order((*earlier.loads, function))


def _is_sibling(one: str, other: str) -> bool:
    return version_of(one) == version_of(other)
