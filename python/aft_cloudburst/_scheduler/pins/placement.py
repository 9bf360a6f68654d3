"""Keeps Cloudburst's policy from choosing executors without a sidecar, and replaces lost pins."""

import contextlib
import logging
import time
from typing import Any, Collection, Dict, Iterator, Optional, Set

from ..presence import Executor, Presence
from .deployments import Deployments
from .slow_pins import NoExecutor

#: A function gets another executor after this time. A quick restart should use up no free executor.
_PINNED_ELSEWHERE_AFTER_S = 3.0
#: A report may be older than a pin. So a pin is lost only if reports lack it for this long.
_UNREPORTED_S = 3.0
#: Cloudburst's number for an executor without a GPU.
_CPU = 0
_log = logging.getLogger("aft_cloudburst")


def avoiding(policy: Any, presence: Presence, deployments: Deployments) -> Any:
    """Make a policy pick and pin on executors with a sidecar, as long as there are some."""
    pick, pin = policy.pick_executor, policy.pin_function
    process_status = policy.process_status
    pinned_here: Set[str] = set()
    policy.deleted_functions = deployments.deleted
    policy.is_fatal = deployments.slow_pins.is_fatal
    deployments.pins = policy.function_locations
    unreported: Dict[Executor, Dict[str, float]] = {}

    def pick_executor(references: Any, name: Optional[str] = None, *more: Any) -> Any:
        away = presence.away()
        if not away:
            return pick(references, name, *more)
        with _without(policy.function_locations[name] if name else policy.unpinned_cpu_executors, away):
            return pick(references, name, *more)

    def pin_function(dag_name: str, function: Any, *more: Any) -> Any:
        deployments.note_pin(dag_name, function.name)
        free = _free_for(policy, function)
        # Cloudburst would wait for a dead executor for ever.
        if free <= presence.dead():
            return function.name not in pinned_here and _adopt_pin(policy, dag_name, function.name)
        pinned_here.add(function.name)
        watching = deployments.slow_pins.watching(policy, presence, function.name, free)
        try:
            with _without(free, presence.dead()), _without(free, presence.away()), watching:
                return pin(dag_name, function, *more)
        except NoExecutor:
            return False
        except ValueError:
            # Cloudburst draws from the executors that are left, also from none.
            _log.warning("all free executors have refused the function %s", function.name)
            return False

    def discard_with_slow_pins(dag: Any, *more: Any) -> None:
        for function in dag.functions:
            deployments.slow_pins.unpin(policy, function.name)
        discard(dag, *more)

    def process_and_repair(status: Any) -> None:
        # Cloudburst lists an executor once for each pin, and after its restart removes only one entry.
        for locations in policy.function_locations.values():
            locations[:] = dict.fromkeys(locations)
        deployments.note_report(status)
        process_status(status)
        _forget_lost_pins(policy, status, unreported.setdefault((status.ip, status.tid), {}))
        # In local mode, an executor with functions is free. A restarted scheduler would not know that.
        if policy.local and status.running and status.type == _CPU:
            policy.unpinned_cpu_executors.add((status.ip, status.tid))

    def take_report_of_scheduler(locations: Any) -> None:
        deployments.undo_stale_report()
        update_locations(locations)

    if hasattr(policy, "update_function_locations"):
        update_locations = policy.update_function_locations
        policy.update_function_locations = take_report_of_scheduler
    if hasattr(policy, "discard_dag"):
        discard = policy.discard_dag
        policy.discard_dag = discard_with_slow_pins
    policy.pick_executor, policy.pin_function = pick_executor, pin_function
    policy.process_status = process_and_repair
    return policy


def _forget_lost_pins(policy: Any, status: Any, missed_at: Dict[str, float]) -> None:
    """Drop the pins that an executor lost before its report. Cloudburst only compares two reports."""
    executor = status.ip, status.tid
    now = time.monotonic()
    for name, locations in policy.function_locations.items():
        if name in status.functions or executor not in locations:
            missed_at.pop(name, None)
        elif now >= missed_at.setdefault(name, now) + _UNREPORTED_S:
            locations.remove(executor)
            del missed_at[name]


def _free_for(policy: Any, function: Any) -> Any:
    return policy.unpinned_gpu_executors if function.gpu else policy.unpinned_cpu_executors


def _adopt_pin(policy: Any, dag_name: str, function_name: str) -> bool:
    """Use the executors that still have a function from before this scheduler's restart, if any."""
    if not policy.function_locations.get(function_name):
        return False
    policy.pending_dags.setdefault(dag_name, [])
    return True


def pin_elsewhere(policy: Any, presence: Presence, dag: Any) -> None:
    """Give each function that has no executor with a sidecar a free executor that has one.

    An executor that restarts has lost its function, and Cloudburst's scheduler never pins it again.
    """
    away = presence.away()
    for function in dag.functions:
        locations = policy.function_locations.get(function.name, ())
        # A pin of the old code would stay beside that of the next registration.
        if (locations and not away) or function.name in policy.deleted_functions:
            continue
        is_stranded = all(away.get(one, 0) >= _PINNED_ELSEWHERE_AFTER_S for one in locations)
        # In local mode, the pin of a batching function ends an executor that has other functions.
        if (
            is_stranded
            and not (function.batching and policy.local)
            and not policy.is_fatal(function.name)
        ):
            _pin(policy, presence, dag.name, function)


def _pin(policy: Any, presence: Presence, dag_name: str, function: Any) -> None:
    free = _free_for(policy, function)
    # Cloudburst would wait for a dead executor for ever.
    unfit = free - {executor for executor, _ in presence.present()}
    if unfit == free:
        return
    with _without(free, unfit):
        if policy.pin_function(dag_name, function, []):
            policy.commit_dag(dag_name)
            _log.warning("pinned %s again, because it has no executor with a sidecar", function.name)


@contextlib.contextmanager
def _without(executors: Any, unfit: Collection[Executor]) -> Iterator[None]:
    """Hide some members of a list or a set, unless no other member is left."""
    hidden = [one for one in executors if one in unfit]
    if len(hidden) == len(executors):
        hidden = []
    for one in hidden:
        executors.remove(one)
    try:
        yield
    finally:
        (executors.update if isinstance(executors, set) else executors.extend)(hidden)
