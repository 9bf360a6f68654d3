"""Runs the functions of a DAG inside one transaction."""

import logging
import time
from typing import Any, Dict, List, Optional, Sequence, Tuple

from ._copies import Copies
from ._errors import AlreadyCommitted, Hidden, MissingReferences, Refused, TemporaryError
from ._functions import FUNCTION_ERRORS, Functions, describe
from ._plan import BEGIN, COMMITTED, FAILED, RETRY, RUNNING, STATES, Handover, Plan
from ._repairs import BatchSize
from ._session import encode
from ._sidecar import Sidecar
from ._sink import Sink, Step
from ._transaction import Transaction
from ._variants import Cloudburst
from ._waiting import Wait, Waiting
from ._watcher import Watcher

#: Each function passes the text of an error on, so the text has a limit.
_ERROR_CHARACTERS_MAX = 10_000
_NO_PLAN = Plan(refusal="start the scheduler with `python -m aft_cloudburst scheduler`, too")
_log = logging.getLogger("aft_cloudburst")


class _Part:
    """The work of one function for one call."""

    def __init__(self, sidecar: Sidecar, copies: Copies, step: Step, triggers: List[Any]) -> None:
        self.step = step
        self.name: str = step.schedule.target_function
        # Arguments follow the order of the DAG's connections, and not the order of arrival.
        if len(triggers) > 1:
            triggers = [one for name in step.schedule.triggers for one in triggers if one.source == name]
        self.triggers = triggers
        self.branches = [Handover.of(trigger) for trigger in self.triggers]
        before = _joined(self.branches)
        self.transaction = Transaction(sidecar, step.plan, before, copies)
        #: Why the function does not run, or has failed.
        self.failure: Optional[Handover] = None if before.state == RUNNING else before
        #: The function's last wait for references.
        self.wait: Optional[Wait] = None

    def arguments(self) -> List[Any]:
        """List the caller's arguments for the function, and then the results of its predecessors."""
        given = self.step.schedule.arguments[self.name].values
        return [*given, *(value for trigger in self.triggers for value in trigger.arguments.values[:-1])]

    def fail(self, error: BaseException) -> None:
        """End the attempt after an error."""
        self.transaction.end("abort")
        self.step = self.step._replace(plan=self.transaction.plan)
        text = f"{self.name}: {describe(error)}"[:_ERROR_CHARACTERS_MAX]
        if isinstance(error, AlreadyCommitted):
            result = None if error.result is None else encode(error.result)
            self.failure = Handover(COMMITTED, [encode(error.token)], text=result)
        elif isinstance(error, TemporaryError):
            self.failure = Handover(RETRY, text=text)
        else:
            _log.error("the function %s has failed", self.name, exc_info=error)
            self.failure = Handover(FAILED, text=text)


class DagCalls:
    """The functions of DAGs on one executor."""

    def __init__(
        self,
        cloudburst: Cloudburst,
        sidecar: Sidecar,
        copies: Copies,
        functions: Functions,
        sink: Sink,
        watcher: Watcher,
        waiting: Waiting,
    ) -> None:
        self._cloudburst = cloudburst
        self._sidecar, self._copies = sidecar, copies
        self._functions = functions
        self._sink = sink
        self._watcher = watcher
        self._waiting = waiting
        #: The functions that wait for references. Cloudburst keeps their schedules.
        self._aside: Dict[Tuple[str, str], _Part] = {}
        self._batches = BatchSize(cloudburst.server)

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
        batching: bool,
    ) -> List[bool]:
        """Replace Cloudburst's ``exec_dag_function``. ``True`` makes Cloudburst forget a schedule."""
        if batching:
            self._batches.follow(schedules)
        parts = []
        for schedule, triggers in zip(schedules, trigger_sets):
            step = Step(schedule, Plan.decode(schedule.client_id) or _NO_PLAN, pushers, schedulers)
            waited = self._aside.pop(_name_of(schedule), None)
            parts.append(waited or self._enter(step, triggers))
        results = self._run_batch(parts, function, library) if batching else {}
        for part in parts:
            try:
                if part.failure is None and part not in results:
                    results.update(self._run(part, function, library, batching))
                if part in results:
                    self._leave(part, results[part], runtimes)
            except FUNCTION_ERRORS as error:
                part.fail(error)
            if part.failure is not None:
                self._pass_on(part, part.failure)
        return [_name_of(schedule) not in self._aside for schedule in schedules]

    def _run(self, part: _Part, function: Any, library: Any, batching: bool) -> Dict[_Part, Any]:
        """Run a function for one call. There is no result if the function has to wait."""
        run = self._functions.run_in_batch_of_one if batching else self._functions.run
        arguments = self._functions.load(part.arguments())
        try:
            return {part: run(part.name, function, part.transaction, arguments, library)}
        except MissingReferences as missing:
            self._put_aside(part, missing.keys)
            return {}

    def _put_aside(self, part: _Part, missing: List[str]) -> None:
        """Let a function wait. Its triggers come again when its references have values."""
        schedule = part.step.schedule
        # The commit that brings a missing key may also write a key that the attempt has read.
        keeps_reads = not part.transaction.start_over()
        if keeps_reads and part.wait is not None and not part.wait.is_expired:
            raise Hidden(missing[0])
        endpoint = self._cloudburst.utils.get_dag_trigger_address(schedule.locations[part.name])
        wait = Wait(missing, endpoint, [trigger.SerializeToString() for trigger in part.triggers])
        if keeps_reads:
            part.transaction.open()
            self._watcher.keep_branch(part.transaction.handover().attempt)
        self._waiting.add(wait, part.wait)
        part.wait = wait
        self._aside[_name_of(schedule)] = part

    def _enter(self, step: Step, triggers: List[Any]) -> _Part:
        """Merge the branches before a function. The first source may have to begin the attempt."""
        part, plan = _Part(self._sidecar, self._copies, step, triggers), step.plan
        is_first = part.triggers[0].source == BEGIN and part.name not in plan.later_sources
        try:
            if is_first and plan.refusal:
                raise Refused(plan.refusal)
            if is_first and (plan.transaction_id or plan.has_branches):
                part.transaction.open()
            elif part.failure is None and len(part.branches) > 1:
                part.transaction.join(part.branches)
        except Exception as error:
            part.fail(error)
        if is_first and plan.later_sources:
            begin = self._cloudburst.messages.DagTrigger(id=step.schedule.id, source=BEGIN)
            self._send(step, begin, part.failure or part.transaction.handover(), plan.later_sources)
        return part

    def _run_batch(self, parts: List[_Part], function: Any, library: Any) -> Dict[_Part, Any]:
        """Run a function once for several calls, if that is possible."""
        parts = [part for part in parts if part.failure is None]
        if len(parts) < 2:
            return {}
        transactions = [part.transaction for part in parts]
        arguments = (self._functions.load(part.arguments()) for part in parts)
        return dict(
            zip(
                parts,
                self._functions.run_batch(parts[0].name, function, transactions, arguments, library)
                or (),
            )
        )

    def _leave(self, part: _Part, result: Any, runtimes: Dict[str, List[float]]) -> None:
        """Hand the result to the next functions, or commit."""
        step, schedule = part.step, part.step.schedule
        followers = _followers(part)
        if not followers:
            self._sink.commit(step, part.transaction, self._cloudburst.serializer.dump(result))
            runtimes.setdefault(schedule.dag.name, []).append(time.time() - schedule.start_time)
            return
        passed = () if part.name in step.plan.earlier_sinks else result
        trigger = self._cloudburst.call._construct_trigger(schedule.id, part.name, passed)
        handover = part.transaction.hand_over()
        self._send(step, trigger, handover, followers)
        if step.plan.has_branches and part.transaction.is_here:
            self._watcher.keep_branch(handover.attempt)

    def _pass_on(self, part: _Part, failure: Handover) -> None:
        step, followers = part.step, _followers(part)
        try:
            if followers:
                trigger = self._cloudburst.messages.DagTrigger(id=step.schedule.id, source=part.name)
                self._send(step, trigger, failure, followers)
            else:
                self._sink.conclude(step, failure)
        except Exception:
            # An example is a response address that ZeroMQ refuses.
            _log.exception("the caller of the DAG %s gets no answer", step.schedule.dag.name)

    def _send(self, step: Step, trigger: Any, handover: Handover, targets: Sequence[str]) -> None:
        handover.append_to(trigger)
        for target in targets:
            trigger.target_function = target
            endpoint = self._cloudburst.utils.get_dag_trigger_address(step.schedule.locations[target])
            step.pushers.get(endpoint).send(trigger.SerializeToString())


def _name_of(schedule: Any) -> Tuple[str, str]:
    return schedule.id, schedule.target_function


def _followers(part: _Part) -> List[str]:
    return [link.sink for link in part.step.schedule.dag.connections if link.source == part.name]


def _joined(branches: List[Handover]) -> Handover:
    if len(branches) == 1:
        return branches[0]
    decisive = max(branches, key=lambda branch: STATES.index(branch.state))
    if decisive.state != RUNNING:
        return decisive
    after = list(dict.fromkeys(token for branch in branches for token in branch.after))
    return decisive._replace(after=after, has_written=any(branch.has_written for branch in branches))
