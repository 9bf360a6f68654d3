"""Runs the functions of a DAG inside one transaction."""

import logging
import time
from typing import Any, Dict, List, NamedTuple, Optional, Sequence, Tuple

from .._protocol.branch_status import SiblingNews
from .._protocol.errors import AlreadyCommitted, Hidden, MissingReferences, Refused, TemporaryError
from .._protocol.plan import BEGIN, COMMITTED, FAILED, RETRY, RUNNING, SKIPPED, Handover, Plan
from .._protocol.session_tokens import decode, encode
from .._sidecar.read_cache import Copies
from .._sidecar.requests import Sidecar
from .._transaction.joins import joined
from .._transaction.transaction import Transaction
from .._upstream.batch_size import BatchSize
from .._upstream.variants import Cloudburst
from .commit import Answers
from .conditions import Choice, is_invalid
from .functions import FUNCTION_ERRORS, Functions, describe, log_failure
from .reference_waits import Wait, Waiting
from .sink import Sink, Step

#: Each function passes the text of an error on, so the text has a limit.
_ERROR_CHARACTERS_MAX = 10_000
_NO_PLAN = Plan(refusal="start the scheduler with `python -m aft_cloudburst scheduler`, too")
_log = logging.getLogger("aft_cloudburst")


class _Work(NamedTuple):
    """What Cloudburst's main loop provides for the runs of one function."""

    function: Any
    library: Any
    runtimes: Dict[str, List[float]]


class _Part:
    """The work of one function for one call."""

    def __init__(self, sidecar: Sidecar, copies: Copies, step: Step, triggers: List[Any]) -> None:
        self.step = step
        self.name: str = step.schedule.target_function
        # Arguments follow the order of the DAG's connections, and not the order of arrival.
        if len(triggers) > 1:
            triggers = [one for name in step.schedule.triggers for one in triggers if one.source == name]
        self.triggers = triggers
        #: The triggers that make Cloudburst bring this part again.
        self.reminders = triggers
        self.before = before = joined([Handover.of(trigger) for trigger in triggers])
        self.followers = _followers(step)
        self.transaction = Transaction(
            sidecar, step.plan, before, copies, is_last=not self.followers, function=self.name
        )
        self.transaction.placed_at = step.schedule.start_time
        #: Why the function does not run, or has failed.
        self.failure: Optional[Handover] = None if before.state == RUNNING else before
        #: The function's last wait for references.
        self.wait: Optional[Wait] = None
        self.is_aside = False

    def arguments(self) -> List[Any]:
        """List the caller's arguments for the function, and then the results of its predecessors."""
        given = self.step.schedule.arguments[self.name].values
        if self.step.plan.row:
            parse = type(self.triggers[0]).FromString
            results = [parse(self.before.results[name]) for name in dict(self.step.plan.row)[self.name]]
            return [*given, *(value for result in results for value in result.arguments.values)]
        return [*given, *(value for trigger in self.triggers for value in trigger.arguments.values[:-1])]

    def results_for_row(self, own: bytes) -> Dict[str, bytes]:
        """Give the results that the later functions of a row take."""
        row = self.step.plan.row
        position = [name for name, _ in row].index(self.name)
        wanted = {source for _, sources in row[position + 1 :] for source in sources}
        results = {**self.before.results, self.name: own}
        return {name: result for name, result in results.items() if name in wanted}

    @property
    def takes_lists(self) -> bool:
        """Whether the call's DAG batches this function. Cloudburst goes by the executor's last pin."""
        members = self.step.schedule.dag.functions
        return any(member.batching for member in members if member.name == self.name)

    def fail(self, error: BaseException) -> None:
        """End the attempt after an error."""
        self.transaction.end("abort")
        self.step = self.step._replace(plan=self.transaction.plan)
        text = f"{self.name}: {describe(error)}"[:_ERROR_CHARACTERS_MAX]
        if isinstance(error, AlreadyCommitted):
            result = None if error.result is None else encode(error.result)
            self.failure = Handover(COMMITTED, [encode(error.token)], text=result)
        elif isinstance(error, TemporaryError):
            self.failure = Handover(RETRY, text=text, history=self.transaction.history(error))
        else:
            log_failure(self.name, error)
            self.failure = Handover(FAILED, text=text, history=self.transaction.history())


class DagCalls:
    """The functions of DAGs on one executor."""

    def __init__(
        self,
        cloudburst: Cloudburst,
        sidecar: Sidecar,
        copies: Copies,
        functions: Functions,
        sink: Sink,
        answers: Answers,
        waiting: Waiting,
    ) -> None:
        self._cloudburst = cloudburst
        self._sidecar, self._copies = sidecar, copies
        self._functions = functions
        self._sink = sink
        self._answers = answers
        self._waiting = waiting
        #: The functions that wait for references. Cloudburst keeps their schedules.
        self._aside: Dict[Tuple[str, ...], _Part] = {}
        #: The functions of conditional DAGs that still expect triggers.
        self._choices: Dict[Tuple[str, ...], Choice] = {}
        self._batches = BatchSize(cloudburst.server, cloudburst.messages.MULTIEXEC)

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
        plans = [_plan_of(schedule) for schedule in schedules]
        steps = [Step(schedule, plan, pushers, schedulers) for schedule, plan in zip(schedules, plans)]
        work = _Work(function, library, runtimes)
        if any(plan.conditional for plan in plans):
            return [self._choose(step, triggers, work) for step, triggers in zip(steps, trigger_sets)]
        parts = [self._part_for(step, triggers) for step, triggers in zip(steps, trigger_sets)]
        results = self._run_batch(parts, function, library) if batching else {}
        for part in parts:
            self._serve(part, work, results)
            if part.failure is not None:
                self._pass_on(part.step, part.failure)
        return [not part.is_aside for part in parts]

    def decline(self, schedule: Any, pushers: Any, schedulers: Sequence[str]) -> None:
        """End a try that was placed here before this executor restarted, and lost the function.

        Cloudburst would write an error into the future, although another branch may still commit.
        """
        step = Step(schedule, _plan_of(schedule), pushers, schedulers)
        # A conditional function comes here for each trigger, and may be pinned again between two.
        choice = self._choices.setdefault(_name_of(step), Choice(step))
        if choice.is_made:
            return
        choice.is_made = True
        name, later_sources = schedule.target_function, step.plan.later_sources
        failure = Handover(RETRY, text=f"{name}: its executor has restarted")
        if BEGIN in schedule.triggers and name not in later_sources:
            begin = self._cloudburst.messages.DagTrigger(id=schedule.id, source=BEGIN)
            self._send(step, begin, failure, later_sources)
        self._pass_on(step, failure)

    def _part_for(self, step: Step, triggers: List[Any]) -> _Part:
        waited = self._aside.pop(_name_of(step, triggers), None) if self._aside else None
        part = waited or self._enter(step, triggers)
        part.is_aside = False
        return part

    def _serve(self, part: _Part, work: _Work, results: Dict[_Part, Any]) -> None:
        """Run a function, unless ``results`` has its result, and hand the result on."""
        try:
            self._answers.run_watched(part.step.plan, self._run_and_leave, part, work, results)
        except FUNCTION_ERRORS as error:
            part.fail(error)

    def _run_and_leave(self, part: _Part, work: _Work, results: Dict[_Part, Any]) -> None:
        if part.failure is None and part not in results:
            results.update(self._run(part, work.function, work.library))
        if part in results:
            self._leave(part, results[part], work.runtimes)

    def _choose(self, step: Step, triggers: List[Any], work: _Work) -> bool:
        """Take triggers in a DAG with conditional branches. Returns whether they were the last."""
        choice = self._choices.setdefault(_name_of(step), Choice(step))
        for candidate in choice.candidates(triggers):
            if choice.is_made:
                break
            part = self._part_for(step, candidate)
            part.reminders = triggers
            self._serve(part, work, {})
            if part.is_aside:
                return False
            choice.settle(candidate[:1], part.failure)
            # A failure of this function itself ends the try. That of a branch counts only in the end.
            failure = part.failure
            choice.is_made = failure is None or (failure is not part.before and failure.state != SKIPPED)
            if choice.is_made and failure is not None:
                self._pass_on(part.step, failure)
        choice.settle(triggers)
        if choice.is_complete:
            del self._choices[_name_of(step)]
            if not choice.is_made:
                self._end_without_result(step, choice)
        return choice.is_complete

    def _end_without_result(self, step: Step, choice: Choice) -> None:
        """Skip the next functions. In place of a last sink that is skipped, an earlier one answers."""
        if choice.failure.state != SKIPPED or not choice.of_sinks:
            self._pass_on(step, choice.failure)
            return
        part = self._enter(step, choice.of_sinks)
        try:
            if part.failure is None:
                result = Handover.of(part.triggers[-1]).text or ""
                self._sink.commit(step, part.transaction, decode(result))
        except Exception as error:
            part.fail(error)
        if part.failure is not None:
            self._pass_on(part.step, part.failure)

    def _run(self, part: _Part, function: Any, library: Any) -> Dict[_Part, Any]:
        """Run a function for one call. There is no result if the function has to wait."""
        run = self._functions.run_in_batch_of_one if part.takes_lists else self._functions.run
        arguments = self._functions.load(part.arguments())
        try:
            return {part: run(part.name, function, part.transaction, arguments, library)}
        except MissingReferences as missing:
            self._put_aside(part, missing.keys)
            return {}

    def _put_aside(self, part: _Part, missing: List[str]) -> None:
        """Let a function wait. Its triggers come again when its references have values."""
        schedule = part.step.schedule
        # The commit that brings a missing key may also write a key that the call has read.
        keeps_reads = not part.transaction.start_over()
        if keeps_reads and part.wait is not None and not part.wait.is_expired:
            raise Hidden(missing[0])
        part.transaction.catch_up()
        self._answers.step_aside(part.transaction)
        endpoint = self._cloudburst.utils.get_dag_trigger_address(schedule.locations[part.name])
        wait = Wait(missing, endpoint, [trigger.SerializeToString() for trigger in part.reminders])
        self._waiting.add(wait, part.wait)
        part.wait, part.is_aside = wait, True
        self._aside[_name_of(part.step, part.triggers)] = part

    def _enter(self, step: Step, triggers: List[Any]) -> _Part:
        """Join the branches before a function. The first source may have to begin the transaction."""
        part, plan = _Part(self._sidecar, self._copies, step, triggers), step.plan
        is_first = part.triggers[0].source == BEGIN and part.name not in plan.later_sources
        shared = Handover()
        try:
            if is_first and plan.refusal:
                raise Refused(plan.refusal)
            if part.failure is None and is_first:
                shared = _begin(part.transaction)
            elif part.failure is None and len(part.before.tokens) > 1:
                part.transaction.open()
        except Exception as error:
            part.fail(error)
        if is_first and plan.later_sources:
            begin = self._cloudburst.messages.DagTrigger(id=step.schedule.id, source=BEGIN)
            self._send(step, begin, part.failure or shared, plan.later_sources)
        return part

    def _run_batch(self, parts: List[_Part], function: Any, library: Any) -> Dict[_Part, Any]:
        """Run a function once for several calls, if that is possible."""
        # A death during a batch would not show which call is the cause.
        parts = [part for part in parts if part.failure is None and not part.step.plan.deaths]
        parts = [part for part in parts if part.takes_lists]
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
        dump = self._cloudburst.serializer.dump
        if part.name in step.plan.conditional and is_invalid(step, dump(result)):
            part.transaction.end("abort")
            part.failure = Handover(SKIPPED, part.transaction.after)
            return
        if not part.followers:
            if isinstance(result, set):
                self._sink.join_stored_set(step, part.transaction, result)
            self._sink.commit(step, part.transaction, dump(result))
            runtimes.setdefault(schedule.dag.name, []).append(time.time() - schedule.start_time)
            return
        is_sink = part.name in step.plan.earlier_sinks
        trigger = self._cloudburst.call._construct_trigger(
            schedule.id, part.name, () if is_sink else result
        )
        handover = part.transaction.hand_over()
        if handover.history.held_members:
            self._answers.tell_siblings(step.plan, SiblingNews(held=handover.history.held_members))
        if is_sink and step.plan.conditional:
            handover = handover._replace(text=encode(dump(result)))
        if step.plan.row:
            handover = handover._replace(results=part.results_for_row(trigger.SerializeToString()))
            trigger.ClearField("arguments")
        self._send(step, trigger, handover, part.followers)

    def _pass_on(self, step: Step, failure: Handover) -> None:
        followers, name = _followers(step), step.schedule.target_function
        try:
            if followers:
                if failure.state != SKIPPED:
                    self._answers.tell_siblings(step.plan, SiblingNews(has_failed=True))
                trigger = self._cloudburst.messages.DagTrigger(id=step.schedule.id, source=name)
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


def _begin(transaction: Transaction) -> Handover:
    """Do what comes before the first function. Returns the handover for the later sources."""
    plan = transaction.plan
    if plan.transaction_id:
        transaction.open()
    if plan.has_branches and plan.unstable_keys:
        transaction.read_unstable_keys()
        return transaction.share()
    return transaction.share() if plan.later_sources else Handover()


def _plan_of(schedule: Any) -> Plan:
    return (Plan.decode(schedule.client_id) or _NO_PLAN).named(schedule.id)


def _name_of(step: Step, triggers: Sequence[Any] = ()) -> Tuple[str, ...]:
    return (step.schedule.id, step.schedule.target_function, *sorted(one.source for one in triggers))


def _followers(step: Step) -> List[str]:
    name = step.schedule.target_function
    return [link.sink for link in step.schedule.dag.connections if link.source == name]
