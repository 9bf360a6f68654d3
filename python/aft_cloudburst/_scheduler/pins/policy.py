"""Keeps Cloudburst's policy from choosing executors without a sidecar, and replaces lost pins."""

import collections
import contextlib
import logging
import time
from typing import Any, Callable, Collection, Dict, Iterator, List, Optional, Sequence, Set

from ..._protocol.versions import version_of
from ..membership import Membership
from .deployments import Deployments
from .slow_pins import Executor, NoExecutor, Occupied, location_of

#: A function gets another executor after this time. A quick restart should use up no free executor.
_PINNED_ELSEWHERE_AFTER_S = 3.0
#: A report may be older than a pin. So a pin is lost only if reports lack it for this long.
_UNREPORTED_S = 3.0
#: Other schedulers may still list a forgotten executor, so this many of them are remembered.
_FORGOTTEN_MAX = 1000
#: Cloudburst's number for an executor without a GPU.
_CPU = 0
#: Cloudburst's policy, which is known only at run time, follows this class among the bases.
_Policy: Any = object
_log = logging.getLogger("aft_cloudburst")


class SidecarAwarePolicy(_Policy):  # type: ignore[misc]
    """Picks and pins on executors with a sidecar, as long as there are some."""

    #: The adapter's own regular work. The scheduler sets this before the first `update`.
    after_update: Callable[[], None]

    def __init__(
        self, membership: Membership, deployments: Deployments, *given: Any, **named: Any
    ) -> None:
        super().__init__(*given, **named)
        self._membership = membership
        self._deployments = deployments
        deployments.pins = self.function_locations
        self._pinned_here: Set[str] = set()
        #: The versions of deployed DAGs that the scheduler needs.
        self._versions: Collection[str] = ()
        #: For each executor: the pins that no report has confirmed, and since when reports lack them.
        self._unreported: Dict[Executor, Dict[str, Optional[float]]] = {}
        self._statuses: Dict[Executor, Any] = {}
        self._forgotten: Dict[Executor, None] = collections.OrderedDict()
        #: In cluster mode, an executor with a single function is not free until its next report.
        self._taken: Set[Executor] = set()
        #: The executors that single functions had to wait for at the last look. Any thread may read it.
        self.awaited: Collection[str] = ()

    def replicas_of(self, name: Optional[str]) -> List[str]:
        """List the executors with a sidecar for a function of a DAG, or for any single function."""
        executors = (
            self.function_locations.get(name, ()) if name else self.unpinned_cpu_executors | self._taken
        )
        return [one for one in map(location_of, set(executors)) if one not in self._membership.away]

    def possible_executors(self, function: Any) -> List[str]:
        """List the replicas of a function, and the executors on which `pin_elsewhere` could pin it."""
        free = set(self._free_for(function)) if self._may_pin_again(function) else set()
        return [*self.replicas_of(function.name), *map(location_of, free)]

    def functions_at(self, location: str) -> Collection[str]:
        """Name the functions in the last status of an executor."""
        return self._deployments.functions_of(_executor_at(location))

    def knows(self, location: str) -> bool:
        """Whether a status of an executor has arrived."""
        return _executor_at(location) in self._statuses

    def takes_deployed(self, location: str) -> bool:
        """Whether Cloudburst knows an executor as one without a GPU that does not depart."""
        status = self._statuses.get(_executor_at(location))
        return bool(status is not None and status.running and status.type == _CPU)

    def keep_versions(self, versions: Collection[str]) -> None:
        """Forget the deployed functions of all other versions, once no status lists them."""
        self._versions = versions
        for name in [name for name in self.function_locations if version_of(name)]:
            is_listed = any(name in status.functions for status in self._statuses.values())
            if version_of(name) not in versions and not is_listed:
                del self.function_locations[name]
                for names in self._unreported.values():
                    names.pop(name, None)

    def are_all_taken(self) -> bool:
        """Whether a single function must wait for an executor that will be free again."""
        away = self._membership.away
        is_any_free = any(location_of(one) not in away for one in self.unpinned_cpu_executors)
        self.awaited = () if is_any_free else set(map(location_of, self._taken)).difference(away)
        return bool(self.awaited)

    def pick_avoiding(
        self, avoided: Sequence[Collection[str]], references: Any, name: Optional[str], *more: Any
    ) -> Any:
        """Let Cloudburst pick an executor. It gets one of ``avoided`` only if there is no other."""
        membership = self._membership
        executors = self.function_locations.get(name, []) if name else self.unpinned_cpu_executors
        if len(executors) > 1 and (avoided or membership.away or membership.silent):
            with _without(executors, membership.dead, membership.away, membership.silent, *avoided):
                executor = self.pick_executor(references, name, *more)
        else:
            executor = self.pick_executor(references, name, *more)
        if not name and executor is not None and executor not in executors:
            self._taken.add(executor)
        return executor

    def pin_function(self, dag_name: str, function: Any, *more: Any, tries_once: bool = False) -> Any:
        membership = self._membership
        self._deployments.note_pin(dag_name, function.name)
        free = self._free_for(function)
        # Cloudburst would wait for a dead executor for ever.
        if membership.dead.issuperset(map(location_of, free)):
            return function.name not in self._pinned_here and self._adopt_pin(dag_name, function.name)
        self._pinned_here.add(function.name)
        watching = self._deployments.slow_pins.watching(
            self, membership, function.name, free, tries_once
        )
        try:
            with _without(free, membership.dead, membership.away, membership.slow), watching:
                return super().pin_function(dag_name, function, *more)
        except NoExecutor:
            return False
        except Occupied:
            # Cloudburst would draw from the same executors again, and so perhaps the slow one.
            return SidecarAwarePolicy.pin_function(self, dag_name, function, *more)
        except ValueError:
            # Cloudburst draws from the executors that are left, also from none.
            _log.warning("all free executors have refused the function %s", function.name)
            return False

    def discard_dag(self, dag: Any, *more: Any) -> None:
        for function in dag.functions:
            self._deployments.slow_pins.unpin(self, function.name)
        super().discard_dag(dag, *more)

    def commit_dag(self, dag_name: str) -> None:
        pins = list(self.pending_dags[dag_name])
        super().commit_dag(dag_name)
        for name, executor in pins:
            self._note_pin(name, executor)

    def process_status(self, status: Any) -> None:
        executor = status.ip, status.tid
        self._taken.discard(executor)
        self._forgotten.pop(executor, None)
        # A pin would wait for ever for an executor that dies between this status and its first report.
        if status.running:
            self._membership.expect(location_of(executor))
        # An executor sends all its functions after each single call, and they rarely change.
        if not status.functions or status != self._statuses.get(executor):
            self._statuses[executor] = status
            self._deployments.note_report(status)
            super().process_status(status)
        if executor in self._unreported:
            self._forget_lost_pins(executor)
        # In local mode, an executor with functions is free. A restarted scheduler would not know that.
        if self.local and status.running and status.type == _CPU:
            self.unpinned_cpu_executors.add(executor)
        # Cloudburst takes an executor for free until this very scheduler sends it a pin.
        elif any(map(version_of, status.functions)):
            self.unpinned_cpu_executors.discard(executor)

    def update(self) -> None:
        super().update()
        self.after_update()

    def update_function_locations(self, locations: Any) -> None:
        self._deployments.undo_stale_report()
        new = [
            one
            for one in locations
            if (one.ip, one.tid) not in self.function_locations.get(one.name, ())
            and (one.ip, one.tid) not in self._forgotten
            and self._is_second_hand_enough(one.name, (one.ip, one.tid))
        ]
        super().update_function_locations(new)
        for one in new:
            self._note_pin(one.name, (one.ip, one.tid))

    def _is_second_hand_enough(self, name: str, executor: Executor) -> bool:
        """Whether another scheduler's word counts for a pin. Releases make it outdated all the time."""
        version = version_of(name)
        return not version or (version in self._versions and executor not in self._statuses)

    def forget_dead(self, dead_s: float) -> None:
        """Remove all traces of the executors that have been dead for this long."""
        if not self._membership.present():
            return
        for location in self._membership.dead_for(dead_s):
            executor = _executor_at(location)
            pins = {name: one for name, one in self.function_locations.items() if executor in one}
            # Without any executor for a function, Cloudburst would refuse its calls without a reason.
            if all(len(one) > 1 or version_of(name) for name, one in pins.items()):
                self._forget(executor, list(pins.values()))
                self._membership.forget(location)

    def _forget(self, executor: Executor, pins: List[List[Executor]]) -> None:
        for locations in pins:
            locations.remove(executor)
        for executors in (self.unpinned_cpu_executors, self.unpinned_gpu_executors, self._taken):
            executors.discard(executor)
        tables = [vars(self).get(name, {}) for name in ("thread_statuses", "running_counts")]
        for table in (*tables, self._statuses, self._unreported):
            table.pop(executor, None)
        self._deployments.forget(executor)
        self._forgotten[executor] = None
        if len(self._forgotten) > _FORGOTTEN_MAX:
            del self._forgotten[next(iter(self._forgotten))]

    def pin_elsewhere(self, dag: Any) -> None:
        """Give each function that has no executor with a sidecar a free executor that has one.

        An executor that restarts has lost its function, and Cloudburst's scheduler never pins it again.
        """
        away = self._membership.away
        for function in dag.functions:
            locations = self.function_locations.get(function.name, ())
            if locations and not away:
                continue
            now = time.monotonic()
            is_stranded = all(
                now - away.get(location_of(one), now) >= _PINNED_ELSEWHERE_AFTER_S for one in locations
            )
            if is_stranded and self._may_pin_again(function):
                self._pin_again(dag.name, function)

    def _may_pin_again(self, function: Any) -> bool:
        # A pin of the old code would stay beside that of the next registration.
        if function.name in self._deployments.deleted:
            return False
        # In local mode, the pin of a batching function ends an executor that has other functions.
        is_harmful = function.batching and self.local
        return not (is_harmful or self._deployments.slow_pins.is_fatal(function.name))

    def _pin_again(self, dag_name: str, function: Any) -> None:
        free = self._free_for(function)
        # The scheduler places no call while it waits for a dead executor, or for a busy one.
        fit = set(self._membership.present()) - self._membership.slow
        unfit = set(map(location_of, free)) - fit
        if len(unfit) == len(free):
            return
        with _without(free, unfit):
            if self.pin_function(dag_name, function, []):
                self.commit_dag(dag_name)
                _log.warning("pinned %s again, because it has no executor with a sidecar", function.name)

    def _note_pin(self, name: str, executor: Executor) -> None:
        # Cloudburst lists an executor once for each pin, and after its restart removes only one entry.
        self.function_locations[name][:] = dict.fromkeys(self.function_locations[name])
        self._unreported.setdefault(executor, {}).setdefault(name, None)

    def _forget_lost_pins(self, executor: Executor) -> None:
        """Drop the pins that an executor lost before its report. Cloudburst only compares reports."""
        missed_at = self._unreported[executor]
        reported = self._deployments.functions_of(executor)
        now = time.monotonic()
        for name, since in list(missed_at.items()):
            if name in reported or executor not in self.function_locations[name]:
                del missed_at[name]
            elif since is None:
                missed_at[name] = now
            elif now >= since + _UNREPORTED_S:
                self.function_locations[name].remove(executor)
                del missed_at[name]
        if not missed_at:
            del self._unreported[executor]

    def _free_for(self, function: Any) -> Any:
        return self.unpinned_gpu_executors if function.gpu else self.unpinned_cpu_executors

    def _adopt_pin(self, dag_name: str, function_name: str) -> bool:
        """Use the executors that still have a function from before this scheduler's restart, if any."""
        if not self.function_locations.get(function_name):
            return False
        self.pending_dags.setdefault(dag_name, [])
        return True


def _executor_at(location: str) -> Executor:
    ip, _, thread = location.rpartition(":")
    return ip, int(thread)


@contextlib.contextmanager
def _without(executors: Any, *unfit: Collection[str]) -> Iterator[None]:
    """Hide members of a list or a set: each group of ``unfit`` in turn, unless none is left then."""
    hidden: List[Executor] = []
    for locations in filter(None, unfit):
        found = [one for one in executors if location_of(one) in locations]
        if len(found) < len(executors):
            hidden += found
            for one in found:
                executors.remove(one)
    try:
        yield
    finally:
        (executors.update if isinstance(executors, set) else executors.extend)(hidden)
