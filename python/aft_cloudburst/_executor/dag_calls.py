"""Runs the functions of a DAG inside one transaction."""

import logging
import time
from typing import Any, Dict, List, NamedTuple, Optional, Sequence, Tuple

from .._protocol.branch_status import BranchStatus
from .._protocol.call_context import BEGIN, RETRY, RUNNING, SKIPPED, CallContext, Handover
from .._protocol.control import Pushers
from .._protocol.errors import Hidden, MissingReferences, Refused
from .._protocol.session_tokens import decode, encode
from .._sidecar.read_cache import Copies
from .._sidecar.requests import Sidecar
from .._transaction.joins import joined
from .._transaction.transaction import Transaction
from .._upstream.batch_size import BatchSize
from .._upstream.variants import Cloudburst
from .answers import Answers
from .commit import Commits
from .committer import Committer
from .conditions import Choice, is_invalid
from .earlier_commits import CommitsInProgress
from .functions import FUNCTION_ERRORS, Functions
from .recalls import Recalls
from .reference_waits import Wait, Waiting
from .scheduler_link import Link
from .sink import Invocation, Sink, failure_of

_NO_CONTEXT = CallContext(refusal="start the scheduler with `python -m aft_cloudburst scheduler`, too")
_log = logging.getLogger("aft_cloudburst")


class _Work(NamedTuple):
    """What Cloudburst's main loop provides for the runs of one function."""

    function: Any
    library: Any
    runtimes: Dict[str, List[float]]


class _Part:
    """The work of one function for one call."""

    def __init__(
        self,
        sidecar: Sidecar,
        copies: Copies,
        link: Link,
        committer: Committer,
        invocation: Invocation,
        triggers: List[Any],
    ) -> None:
        self.invocation = invocation
        self.name: str = invocation.schedule.target_function
        # Arguments follow the order of the DAG's connections, and not the order of arrival.
        if len(triggers) > 1:
            triggers = [
                one for name in invocation.schedule.triggers for one in triggers if one.source == name
            ]
        self.triggers = triggers
        #: The triggers that make Cloudburst bring this part again.
        self.reminders = triggers
        before = joined([Handover.of(trigger) for trigger in triggers])
        if before.tokens and time.time() > before.summary.handed_over_at + sidecar.idle_s:
            before = before._replace(summary=before.summary._replace(has_queued_long=True))
        shape = invocation.context.shape
        self.is_first: bool = triggers[0].source == BEGIN and self.name not in shape.later_sources
        # Branches prefer the versions from the start of their try, so each must know what is missing.
        if self.is_first and shape.has_branches:
            before = before._replace(after=[*before.after, *committer.markers()])
        self.before = before
        self.followers = _followers(invocation)
        self.transaction = Transaction(
            sidecar,
            invocation.context,
            before,
            copies,
            is_last=not self.followers,
            function=self.name,
            link=link,
            earlier=CommitsInProgress(committer, link, before.after),
        )
        self.transaction.placed_at = invocation.schedule.start_time
        #: Why the function does not run, or has failed.
        self.failure: Optional[Handover] = None if before.state == RUNNING else before
        #: The function's last wait for references.
        self.wait: Optional[Wait] = None
        self.is_suspended = False

    def arguments(self) -> List[Any]:
        """List the caller's arguments for the function, and then the results of its predecessors."""
        given = self.invocation.schedule.arguments[self.name].values
        if self.invocation.context.shape.serial_order:
            parse = type(self.triggers[0]).FromString
            results = [
                parse(self.before.results[name])
                for name in dict(self.invocation.context.shape.serial_order)[self.name]
            ]
            return [*given, *(value for result in results for value in result.arguments.values)]
        return [*given, *(value for trigger in self.triggers for value in trigger.arguments.values[:-1])]

    def results_for_later(self, own: bytes) -> Dict[str, bytes]:
        """Give the results that the later functions of a serial run take."""
        order = self.invocation.context.shape.serial_order
        position = [name for name, _ in order].index(self.name)
        wanted = {source for _, sources in order[position + 1 :] for source in sources}
        results = {**self.before.results, self.name: own}
        return {name: result for name, result in results.items() if name in wanted}

    @property
    def takes_lists(self) -> bool:
        """Whether the call's DAG batches this function. Cloudburst goes by the executor's last pin."""
        members = self.invocation.schedule.dag.functions
        return any(member.batching for member in members if member.name == self.name)

    def fail(self, error: BaseException) -> None:
        """End the attempt after an error."""
        self.transaction.end("abort")
        self.invocation = self.invocation._replace(context=self.transaction.context)
        self.failure = failure_of(self.invocation, self.transaction.summary(), error)


class DagCalls:
    """The functions of DAGs on one executor."""

    def __init__(
        self,
        cloudburst: Cloudburst,
        sidecar: Sidecar,
        copies: Copies,
        functions: Functions,
        committer: Committer,
        answers: Answers,
        waiting: Waiting,
        recalls: Recalls,
    ) -> None:
        self._recalls = recalls
        self._cloudburst = cloudburst
        self._sidecar, self._copies = sidecar, copies
        self._functions = functions
        self._committer = committer
        self._commits = Commits(sidecar, answers, committer)
        self._sink = Sink(cloudburst, sidecar, answers)
        self._answers = answers
        self._waiting = waiting
        #: Cloudburst's own sockets block at 1,000 unsent messages. An executor could then wait
        #: indefinitely for itself, for one that waits for it in turn, or for a dead one.
        self._pushers = Pushers()
        #: The functions that wait for references. Cloudburst keeps their schedules.
        self._suspended: Dict[Tuple[str, ...], _Part] = {}
        #: The functions of conditional DAGs that still expect triggers.
        self._choices: Dict[Tuple[str, ...], Choice] = {}
        self.batches = BatchSize(cloudburst.server, cloudburst.messages.MULTIEXEC)

    def execute(
        self,
        _pushers: Any,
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
            self.batches.follow(schedules)
        contexts = [_context_of(schedule) for schedule in schedules]
        invocations = [
            Invocation(schedule, context, schedulers) for schedule, context in zip(schedules, contexts)
        ]
        work = _Work(function, library, runtimes)
        if any(context.shape.conditional for context in contexts):
            return [
                self._choose(invocation, triggers, work)
                for invocation, triggers in zip(invocations, trigger_sets)
            ]
        parts = [
            self._part_for(invocation, triggers)
            for invocation, triggers in zip(invocations, trigger_sets)
        ]
        results = self._run_batch(parts, function, library) if batching else {}
        for part in parts:
            self._serve(part, work, results)
            if part.failure is not None:
                self._pass_on(part.invocation, part.failure)
        return [not part.is_suspended for part in parts]

    def decline(self, schedule: Any, schedulers: Sequence[str]) -> None:
        """End a try that was placed here before this executor restarted, and lost the function.

        Cloudburst would write an error into the future, although another branch may still commit.
        """
        invocation = Invocation(schedule, _context_of(schedule), schedulers)
        # A conditional function comes here for each trigger, and may be pinned again between two.
        choice = self._choices.setdefault(_name_of(invocation), Choice(invocation))
        if choice.is_made:
            return
        choice.is_made = True
        name, later_sources = schedule.target_function, invocation.context.shape.later_sources
        failure = Handover(RETRY, text=f"{name}: its executor has restarted")
        if BEGIN in schedule.triggers and name not in later_sources:
            begin = self._cloudburst.messages.DagTrigger(id=schedule.id, source=BEGIN)
            self._send(invocation, begin, failure, later_sources)
        self._pass_on(invocation, failure)

    def _part_for(self, invocation: Invocation, triggers: List[Any]) -> _Part:
        waited = self._suspended.pop(_name_of(invocation, triggers), None) if self._suspended else None
        if waited is not None:
            self._answers.resume(invocation.context)
        part = waited or self._enter(invocation, triggers)
        part.is_suspended = False
        return part

    def _serve(self, part: _Part, work: _Work, results: Dict[_Part, Any]) -> None:
        """Run a function, unless ``results`` has its result, and hand the result on."""
        try:
            self._answers.run_watched(part.invocation.context, self._run_and_leave, part, work, results)
        except FUNCTION_ERRORS as error:
            part.fail(error)

    def _run_and_leave(self, part: _Part, work: _Work, results: Dict[_Part, Any]) -> None:
        if part.failure is None and part not in results:
            results.update(self._run(part, work.function, work.library))
        if part in results:
            self._leave(part, results[part], work.runtimes)

    def _choose(self, invocation: Invocation, triggers: List[Any], work: _Work) -> bool:
        """Take triggers in a DAG with conditional branches. Returns whether they were the last."""
        choice = self._choices.setdefault(_name_of(invocation), Choice(invocation))
        for candidate in choice.candidates(triggers):
            if choice.is_made:
                break
            part = self._part_for(invocation, candidate)
            part.reminders = triggers
            self._serve(part, work, {})
            if part.is_suspended:
                return False
            choice.settle(candidate[:1], part.failure)
            # A failure of this function itself ends the try. That of a branch counts only in the end.
            failure = part.failure
            choice.is_made = failure is None or (failure is not part.before and failure.state != SKIPPED)
            if choice.is_made and failure is not None:
                self._pass_on(part.invocation, failure)
        choice.settle(triggers)
        if choice.is_complete:
            del self._choices[_name_of(invocation)]
            if not choice.is_made:
                self._end_without_result(invocation, choice)
        return choice.is_complete

    def _end_without_result(self, invocation: Invocation, choice: Choice) -> None:
        """Skip the next functions. In place of a last sink that is skipped, an earlier one answers."""
        if choice.failure.state != SKIPPED or not choice.of_sinks:
            self._pass_on(invocation, choice.failure)
            return
        part = self._enter(invocation, choice.of_sinks)
        try:
            if part.failure is None:
                result = Handover.of(part.triggers[-1]).text or ""
                self._sink.commit(self._commits, invocation, part.transaction, decode(result))
        except Exception as error:
            part.fail(error)
        if part.failure is not None:
            self._pass_on(part.invocation, part.failure)

    def _run(self, part: _Part, function: Any, library: Any) -> Dict[_Part, Any]:
        """Run a function for one call. There is no result if the function has to wait."""
        run = self._functions.run_in_batch_of_one if part.takes_lists else self._functions.run
        arguments = self._functions.load(part.arguments())
        try:
            return {part: run(part.name, function, part.transaction, arguments, library)}
        except MissingReferences as missing:
            self._suspend(part, missing.keys)
            return {}

    def _suspend(self, part: _Part, missing: List[str]) -> None:
        """Let a function wait. Its triggers come again when its references have values."""
        schedule = part.invocation.schedule
        # The commit that brings a missing key may also write a key that the call has read.
        keeps_reads = not part.transaction.start_over()
        if keeps_reads and part.wait is not None and not part.wait.is_expired:
            raise Hidden(missing[0])
        part.transaction.catch_up()
        self._answers.suspend(part.transaction, missing)
        endpoint = self._cloudburst.utils.get_dag_trigger_address(schedule.locations[part.name])
        wait = Wait(missing, endpoint, [trigger.SerializeToString() for trigger in part.reminders])
        self._waiting.add(wait, part.wait)
        part.wait, part.is_suspended = wait, True
        self._suspended[_name_of(part.invocation, part.triggers)] = part

    def _enter(self, invocation: Invocation, triggers: List[Any]) -> _Part:
        """Join the branches before a function. The first source may have to begin the transaction."""
        part = _Part(
            self._sidecar, self._copies, self._answers.link, self._committer, invocation, triggers
        )
        context = invocation.context
        is_first = part.is_first
        shared = Handover()
        try:
            if is_first and context.refusal:
                raise Refused(context.refusal)
            if part.failure is None and is_first:
                self._recalls.check_first(context.ids.try_name)
                shared = _begin(part.transaction)
            elif part.failure is None:
                self._recalls.check_later(context.ids.try_name, part.before.summary)
                if part.before.summary.has_queued_long:
                    # If the transaction has expired meanwhile, the function would run in vain.
                    part.transaction.open()
                    part.transaction.start_over()
                if len(part.before.tokens) > 1:
                    part.transaction.open()
        except Exception as error:
            part.fail(error)
        if is_first and context.shape.later_sources:
            begin = self._cloudburst.messages.DagTrigger(id=invocation.schedule.id, source=BEGIN)
            self._send(invocation, begin, part.failure or shared, context.shape.later_sources)
        return part

    def _run_batch(self, parts: List[_Part], function: Any, library: Any) -> Dict[_Part, Any]:
        """Run a function once for several calls, if that is possible."""
        # A death during a batch would not show which call is the cause.
        parts = [
            part for part in parts if part.failure is None and not part.invocation.context.retry.deaths
        ]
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
        invocation, schedule = part.invocation, part.invocation.schedule
        dump = self._cloudburst.serializer.dump
        if part.name in invocation.context.shape.conditional and is_invalid(invocation, dump(result)):
            part.transaction.end("abort")
            part.failure = Handover(SKIPPED, part.transaction.after)
            return
        if not part.followers:
            if isinstance(result, set):
                self._sink.join_stored_set(invocation, part.transaction, result)
            self._sink.commit(self._commits, invocation, part.transaction, dump(result))
            runtimes.setdefault(schedule.dag.name, []).append(time.time() - schedule.start_time)
            return
        is_sink = part.name in invocation.context.shape.earlier_sinks
        trigger = self._cloudburst.call._construct_trigger(
            schedule.id, part.name, () if is_sink else result
        )
        handover = part.transaction.hand_over()
        if handover.summary.buffered_members:
            self._answers.tell_siblings(
                invocation.context, BranchStatus(buffered=handover.summary.buffered_members)
            )
        if is_sink and invocation.context.shape.conditional:
            handover = handover._replace(text=encode(dump(result)))
        if invocation.context.shape.serial_order:
            handover = handover._replace(results=part.results_for_later(trigger.SerializeToString()))
            trigger.ClearField("arguments")
        self._send(invocation, trigger, handover, part.followers)

    def _pass_on(self, invocation: Invocation, failure: Handover) -> None:
        followers, name = _followers(invocation), invocation.schedule.target_function
        try:
            if followers:
                if failure.state != SKIPPED:
                    self._answers.tell_siblings(invocation.context, BranchStatus(has_failed=True))
                trigger = self._cloudburst.messages.DagTrigger(id=invocation.schedule.id, source=name)
                self._send(invocation, trigger, failure, followers)
            else:
                self._sink.conclude(invocation, failure)
        except Exception:
            _log.exception("%s cannot send its answer", invocation.label)

    def _send(
        self, invocation: Invocation, trigger: Any, handover: Handover, targets: Sequence[str]
    ) -> None:
        summary = handover.summary._replace(handed_over_at=time.time())
        handover._replace(summary=summary).append_to(trigger)
        for target in targets:
            trigger.target_function = target
            endpoint = self._cloudburst.utils.get_dag_trigger_address(
                invocation.schedule.locations[target]
            )
            self._pushers.get(endpoint).send(trigger.SerializeToString())


def _begin(transaction: Transaction) -> Handover:
    """Do what comes before the first function. Returns the handover for the later sources."""
    context = transaction.context
    if context.ids.transaction_id:
        transaction.open()
    if context.shape.has_branches and context.retry.unstable_keys:
        transaction.read_unstable_keys()
        return transaction.share()
    return transaction.share() if context.shape.later_sources else Handover()


def _context_of(schedule: Any) -> CallContext:
    return (CallContext.decode(schedule.client_id) or _NO_CONTEXT).named(schedule.id)


def _name_of(invocation: Invocation, triggers: Sequence[Any] = ()) -> Tuple[str, ...]:
    return (
        invocation.schedule.id,
        invocation.schedule.target_function,
        *sorted(one.source for one in triggers),
    )


def _followers(invocation: Invocation) -> List[str]:
    name = invocation.schedule.target_function
    return [link.sink for link in invocation.schedule.dag.connections if link.source == name]
