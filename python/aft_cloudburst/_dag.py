"""Runs the functions of a DAG inside one transaction."""

import logging
import time
from typing import Any, Dict, List, Sequence

from ._errors import AlreadyCommitted, Refused, TemporaryError
from ._functions import FUNCTION_ERRORS, Functions, describe
from ._plan import COMMITTED, FAILED, RETRY, RUNNING, STATES, Handover, Plan
from ._sidecar import Attempt
from ._sink import BEGIN, Sink, Step
from ._store import Store
from ._variants import Cloudburst

#: Each function passes the text of an error on, so the text has a limit.
_ERROR_CHARACTERS_MAX = 10_000
_log = logging.getLogger("aft_cloudburst")


class DagCalls:
    """The functions of DAGs on one executor."""

    def __init__(self, cloudburst: Cloudburst, store: Store, functions: Functions) -> None:
        self._cloudburst = cloudburst
        self._sidecar = store.sidecar
        self._functions = functions
        self._sink = Sink(cloudburst, store, functions)

    def execute(
        self,
        pushers: Any,
        _kvs: Any,
        trigger_sets: List[List[Any]],
        function: Any,
        schedules: List[Any],
        library: Any,
        runtimes: Dict[str, List[float]],
        _cache: Any,
        schedulers: Sequence[str],
        _batching: bool,
    ) -> List[bool]:
        """Replace Cloudburst's ``exec_dag_function``. ``True`` makes Cloudburst forget a schedule."""
        for schedule, triggers in zip(schedules, trigger_sets):
            step = Step(schedule, Plan.decode(schedule.client_id), pushers, schedulers)
            # Arguments follow the order of the DAG's connections, and not the order of arrival.
            ordered = [one for source in schedule.triggers for one in triggers if one.source == source]
            try:
                if self._step(step, ordered, function, library):
                    runtimes.setdefault(schedule.dag.name, []).append(time.time() - schedule.start_time)
            except Exception:
                # An example is a response address that ZeroMQ refuses.
                _log.exception("the caller of the DAG %s gets no answer", schedule.dag.name)
        return [True] * len(schedules)

    def _step(self, step: Step, triggers: List[Any], function: Any, library: Any) -> bool:
        """Run the function, or pass a failure on. Returns whether the DAG has committed here."""
        schedule = step.schedule
        name = schedule.target_function
        followers = [link.sink for link in schedule.dag.connections if link.source == name]
        handover = self._enter(step, triggers)
        trigger = self._cloudburst.messages.DagTrigger(id=schedule.id, source=name)
        if handover.state == RUNNING:
            attempt = Attempt(handover.attempt, handover.node)
            try:
                result = self._functions.run(attempt, function, _arguments(step, triggers), library)
                if not followers:
                    serialized = self._cloudburst.serializer.dump(result)
                    self._sink.commit(step, attempt, serialized)
                elif name not in step.plan.earlier_sinks:
                    trigger = self._cloudburst.call._construct_trigger(schedule.id, name, result)
            except FUNCTION_ERRORS as error:
                self._sidecar.abort(attempt)
                handover = _failure(name, error)
        if followers:
            self._send(step, trigger, handover, followers)
        elif handover.state == RUNNING:
            self._sink.send(step, serialized)
            return True
        else:
            self._sink.conclude(step, handover)
        return False

    def _enter(self, step: Step, triggers: List[Any]) -> Handover:
        """Begin the attempt, or continue it on this node."""
        name = step.schedule.target_function
        if triggers[0].source != BEGIN or name in step.plan.later_sources:
            return self._join(name, [Handover.of(trigger) for trigger in triggers])
        try:
            if step.plan.refusal:
                raise Refused(step.plan.refusal)
            handover = Handover(RUNNING, *self._sidecar.begin(step.plan.transaction_id))
        except Exception as error:
            handover = _failure(name, error)
        begin = self._cloudburst.messages.DagTrigger(id=step.schedule.id, source=BEGIN)
        self._send(step, begin, handover, step.plan.later_sources)
        return handover

    def _join(self, name: str, handovers: List[Handover]) -> Handover:
        decisive = max(handovers, key=lambda handover: STATES.index(handover.state))
        if decisive.state != RUNNING:
            return decisive
        try:
            for branch in dict.fromkeys(Attempt(one.attempt, one.node) for one in handovers):
                here = self._sidecar.continue_here(branch)
        except TemporaryError as error:
            self._sidecar.abort(branch)
            return _failure(name, error)
        return Handover(RUNNING, *here)

    def _send(self, step: Step, trigger: Any, handover: Handover, targets: Sequence[str]) -> None:
        handover.append_to(trigger)
        for target in targets:
            trigger.target_function = target
            endpoint = self._cloudburst.utils.get_dag_trigger_address(step.schedule.locations[target])
            step.pushers.get(endpoint).send(trigger.SerializeToString())


def _arguments(step: Step, triggers: List[Any]) -> List[Any]:
    """List the caller's arguments for the function, and then the results of its predecessors."""
    given = step.schedule.arguments[step.schedule.target_function].values
    return [*given, *(value for trigger in triggers for value in trigger.arguments.values[:-1])]


def _failure(name: str, error: BaseException) -> Handover:
    if isinstance(error, AlreadyCommitted):
        return Handover(COMMITTED, text=error.session)
    text = f"{name}: {describe(error)}"[:_ERROR_CHARACTERS_MAX]
    if isinstance(error, TemporaryError):
        return Handover(RETRY, text=text)
    _log.error("the function %s has failed", name, exc_info=error)
    return Handover(FAILED, text=text)
