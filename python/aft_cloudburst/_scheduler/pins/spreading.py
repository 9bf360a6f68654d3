"""Pins each function of a DAG on all executors, also on those that join later.

Cloudburst pins a function once, and leaves further replicas to its management server. Local mode has
none, so a new node would get no calls of the DAGs that exist.
"""

import copy
import time
from typing import Any, Callable, Collection, Dict, Set

from .policy import SidecarAwarePolicy, _without
from .slow_pins import location_of

#: How often the calls of a DAG look for executors that lack its functions.
_LOOK_EACH_S = 0.1
#: How long a registration waits for the executors that a deletion has told to exit.
_RESTART_S = 5.0
_POLL_S = 0.02


class SpreadingPolicy(SidecarAwarePolicy):
    """Is only for local mode, in which an executor can hold several functions."""

    #: Names the executors that work on a call. The scheduler sets this before its first pin.
    busy_executors: Callable[[], Collection[str]]

    def __init__(self, *given: Any, **named: Any) -> None:
        super().__init__(*given, **named)
        self._look_at: Dict[str, float] = {}
        #: The executors that were told to exit, each with the number of its earlier exits.
        self._exiting: Dict[str, int] = {}
        self._exiting_until = 0.0

    def pin_function(self, dag_name: str, function: Any, *more: Any, **named: Any) -> Any:
        # A pin that reaches an executor while it exits is lost, which Cloudburst notices after 10 s.
        while self._still_exiting():
            time.sleep(_POLL_S)
        is_pinned = super().pin_function(dag_name, self._harmless(dag_name, function), *more, **named)
        if is_pinned:
            self._spread(dag_name, function)
        return is_pinned

    def pin_elsewhere(self, dag: Any) -> None:
        functions = [one for one in dag.functions if one.name not in self._deployments.deleted]
        is_stranded = not all(self.replicas_of(function.name) for function in functions)
        if is_stranded or time.monotonic() >= self._look_at.get(dag.name, 0.0):
            for function in functions:
                self._spread(dag.name, function)
            if dag.name in self.pending_dags:
                self.commit_dag(dag.name)
            self._look_at[dag.name] = time.monotonic() + _LOOK_EACH_S
        super().pin_elsewhere(dag)

    def discard_dag(self, dag: Any, pending: bool = False, *more: Any) -> None:
        exits = self._membership.count_deaths()
        for function in dag.functions:
            holders = self._holders(dag.name, function.name).difference(self._membership.dead)
            self._exiting.update({location: exits[location] for location in holders})
        self._exiting_until = time.monotonic() + _RESTART_S
        self._look_at.pop(dag.name, None)
        super().discard_dag(dag, pending, *more)

    def _spread(self, dag_name: str, function: Any) -> None:
        """Pin a function on the idle executors that lack it. A busy one would block the scheduler."""
        free = self._free_for(function)
        everyone = set(map(location_of, free))
        lacking = everyone.intersection(self._membership.present())
        lacking -= self._holders(dag_name, function.name) | self._still_exiting()
        if lacking:
            lacking -= self._occupied()
        for location in sorted(lacking):
            if self._deployments.slow_pins.is_fatal(function.name):
                return
            # A function may have begun there during the last pin, and one can still overtake this pin.
            if location in self._occupied():
                continue
            with _without(free, everyone - {location}):
                super().pin_function(dag_name, self._harmless(dag_name, function), [], tries_once=True)

    def _occupied(self) -> Set[str]:
        return {*self._membership.slow, *self.busy_executors()}

    def _holders(self, dag_name: str, function_name: str) -> Set[str]:
        pending = [one for name, one in self.pending_dags.get(dag_name, ()) if name == function_name]
        return set(map(location_of, [*self.function_locations.get(function_name, ()), *pending]))

    def _still_exiting(self) -> Set[str]:
        if not self._exiting or time.monotonic() >= self._exiting_until:
            self._exiting.clear()
            return set()
        exits = self._membership.count_deaths()
        dead = self._membership.dead
        return {one for one, before in self._exiting.items() if exits[one] == before or one in dead}

    def _harmless(self, dag_name: str, function: Any) -> Any:
        """Give the function as it can be pinned.

        A pin with batching ends an executor that has another function. Without batching, the function
        still gets lists, but each has only one call.
        """
        if not function.batching:
            return function
        names = {name for name, locations in self.function_locations.items() if locations}
        names.update(name for name, _ in self.pending_dags.get(dag_name, ()))
        single = copy.copy(function)
        single.batching = names <= {function.name}
        return single
