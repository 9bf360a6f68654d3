"""Runs the functions of a call inside one transaction."""

import time
from typing import Any, Dict, List, NamedTuple, Optional, Sequence, Set, Tuple

import zmq

from .._protocol.branch_status import BranchStatus
from .._protocol.call_context import BEGIN, RETRY, SKIPPED, Handover, Note, try_name_of
from .._protocol.errors import FunctionNotFound, Hidden, MissingReferences, Refused
from .._protocol.session_tokens import decode, encode
from .._sidecar.read_cache import Copies
from .._sidecar.requests import Sidecar
from .._transaction.transaction import Transaction
from .._upstream.batch_size import BatchSize
from .._upstream.variants import Cloudburst
from .answers import Answers
from .commit import Commits
from .committer import Committer
from .conditions import Choice, is_invalid
from .functions import FUNCTION_ERRORS, Functions
from .invocation import Invocation, Origin
from .ledger import SINK
from .main_loop import MainLoop
from .part import Part, shows_side_effects
from .recalls import Recalls
from .reference_waits import Wait, Waiting
from .sink import Sink
from .witness import Queues


class _Work(NamedTuple):
    """What Cloudburst's main loop provides for the runs of one function."""

    #: ``None`` for a single function, which is not pinned.
    function: Any
    library: Any
    runtimes: Dict[str, List[float]]


class DagCalls(Queues):
    """The functions on one executor. A single function is a DAG of one."""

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
        loop: MainLoop,
        location: str,
    ) -> None:
        self._loop = loop
        self._location = location
        self._ledger = answers.link.ledger
        self._recalls = recalls
        self._cloudburst = cloudburst
        self._sidecar, self._copies = sidecar, copies
        self._functions = functions
        self._committer = committer
        self._commits = Commits(sidecar, answers, committer)
        self._sink = Sink(cloudburst, sidecar, answers, committer.wait_for)
        self._answers = answers
        self._waiting = waiting
        #: The port on which single functions arrive, once the first one has.
        self._endpoint = ""
        #: The functions that wait for references. Cloudburst keeps their schedules.
        self._suspended: Dict[Tuple[str, ...], Part] = {}
        #: The same by the names that a roll call uses.
        self._suspended_names: Set[Tuple[str, str]] = set()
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
        invocations = [Invocation.of_schedule(schedule, schedulers) for schedule in schedules]
        work = _Work(function, library, runtimes)
        if any(invocation.context.shape.conditional for invocation in invocations):
            return [
                self._choose(invocation, triggers, work)
                for invocation, triggers in zip(invocations, trigger_sets)
            ]
        parts = [
            self._part_for(invocation, triggers)
            for invocation, triggers in zip(invocations, trigger_sets)
        ]
        self._serve_all([part for part in parts if part is not None], work, batching)
        return [part is None or not part.is_suspended for part in parts]

    def execute_single(self, socket: Any, _kvs: Any, library: Any, _cache: Any, _pinned: Any) -> None:
        """Replace Cloudburst's ``exec_function``."""
        if not self._endpoint:
            port = socket.getsockopt_string(zmq.LAST_ENDPOINT).rpartition(":")[2]
            self._endpoint = f"tcp://{self._location.rpartition(':')[0]}:{port}"
        messages = self._cloudburst.messages
        origin = Origin(socket.recv(), self._endpoint)
        note = Note.of(origin.message)
        invocation = Invocation.of_single(messages, origin, note, self._answers.link.schedulers)
        begin = messages.DagTrigger(source=BEGIN)
        begin.arguments.values.add(body=Handover.at_start(note.after))
        part = self._part_for(invocation, [begin])
        if part is not None:
            self._serve_all([part], _Work(None, library, {}), batching=False)

    def __contains__(self, name: Tuple[str, str]) -> bool:
        return name in self._loop.inbox or name in self._suspended_names

    @property
    def looked_at(self) -> float:
        return self._loop.inbox.looked_at

    @property
    def waited_s(self) -> float:
        return self._loop.inbox.waited_s

    def reconnect(self, locations: Sequence[str]) -> None:
        self._loop.unreached.extend(locations)

    def is_obsolete(self, schedule_id: str, function: str, schedule: Any) -> bool:
        """Whether a function in the main loop's tables will never run. Its schedule may be missing."""
        try_name = try_name_of(schedule_id)
        if schedule is not None:
            invocation = Invocation.of_schedule(schedule, ())
            if invocation.is_for_earlier_process(self._location, self._ledger.incarnation):
                return True
        is_obsolete = any(
            self._ledger.is_withdrawn(try_name, name) or self._ledger.is_done(try_name, name)
            for name in (function, SINK)
        )
        if is_obsolete:
            self._choices.pop((try_name, function), None)
        return is_obsolete

    def drop_withdrawn(self) -> None:
        """Forget the functions that wait for references, although their tries have moved."""
        for name, part in list(self._suspended.items()):
            if part.wait is not None and self._ledger.is_withdrawn(name[0], part.ledger_name):
                part.wait.is_cancelled = True
                self._take_suspended(name)

    def decline(self, schedule: Any, schedulers: Sequence[str]) -> None:
        """End a try that was placed here before this executor restarted, and lost the function.

        Cloudburst would write an error into the future, although another branch may still commit.
        """
        invocation = Invocation.of_schedule(schedule, schedulers)
        if not self._may_begin(invocation):
            return
        # A conditional function comes here for each trigger, and may be pinned again between two.
        choice = self._choices.setdefault(_name_of(invocation), Choice(invocation))
        if choice.is_made:
            self._note_end(invocation, is_done=True)
            return
        choice.is_made = True
        name, later_sources = schedule.target_function, invocation.context.shape.later_sources
        failure = Handover(RETRY, text=f"{name}: its executor has restarted")
        if BEGIN in schedule.triggers and name not in later_sources:
            begin = self._cloudburst.messages.DagTrigger(id=schedule.id, source=BEGIN)
            self._send(invocation, begin, failure, later_sources)
        self._pass_on(invocation, failure)

    def _may_begin(self, invocation: Invocation) -> bool:
        """Take note that a function begins, unless its scheduler has taken the try away."""
        if invocation.is_for_earlier_process(self._location, self._ledger.incarnation):
            return False
        return self._ledger.begin(invocation.context.ids.try_name, invocation.ledger_name())

    def _note_end(self, invocation: Invocation, is_done: bool, has_side_effects: bool = False) -> None:
        try_name = invocation.context.ids.try_name
        self._ledger.end(try_name, invocation.ledger_name(), is_done, has_side_effects)

    def _part_for(self, invocation: Invocation, triggers: List[Any]) -> Optional[Part]:
        """Begin a function, or go on with one that has waited. ``None`` if its try has moved."""
        may_begin = self._may_begin(invocation)
        waited = self._take_suspended(_name_of(invocation, triggers)) if self._suspended else None
        if not may_begin:
            return None
        if waited is not None:
            self._answers.resume(invocation.context)
        part = waited or self._enter(invocation, triggers)
        part.is_suspended = False
        return part

    def _take_suspended(self, name: Tuple[str, ...]) -> Optional[Part]:
        part = self._suspended.pop(name, None)
        if part is not None:
            self._suspended_names.discard(_roll_call_name(part.invocation))
        return part

    def _serve_all(self, parts: List[Part], work: _Work, batching: bool) -> None:
        results = self._run_batch(parts, work.function, work.library) if batching else {}
        for part in parts:
            self._serve(part, work, results)
            if part.failure is not None:
                self._pass_on(part.invocation, part.failure)

    def _serve(self, part: Part, work: _Work, results: Dict[Part, Any]) -> None:
        """Run a function, unless ``results`` has its result, and hand the result on."""
        try:
            self._answers.run_watched(part.invocation.context, self._run_and_leave, part, work, results)
        except FUNCTION_ERRORS as error:
            part.fail(error)

    def _run_and_leave(self, part: Part, work: _Work, results: Dict[Part, Any]) -> None:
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
            if part is None:
                del self._choices[_name_of(invocation)]
                return True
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
            elif not choice.is_made:
                self._note_end(invocation, is_done=False, has_side_effects=part.has_side_effects)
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
        if not self._may_begin(invocation):
            return
        part = self._enter(invocation, choice.of_sinks)
        try:
            if part.failure is None:
                result = Handover.of(part.triggers[-1]).text or ""
                self._sink.commit(self._commits, invocation, part.transaction, decode(result))
                self._note_end(invocation, is_done=True)
        except Exception as error:
            part.fail(error)
        if part.failure is not None:
            self._pass_on(part.invocation, part.failure)

    def _run(self, part: Part, function: Any, library: Any) -> Dict[Part, Any]:
        """Run a function for one call. There is no result if the function has to wait."""
        if part.invocation.is_single:
            function = self._functions.find(part.name, part.invocation.context.ids.registration, library)
            if function is None:
                raise FunctionNotFound(f"no function has the name {part.name}")
        run = self._functions.run_in_batch_of_one if part.takes_lists else self._functions.run
        arguments = self._functions.load(part.arguments())
        try:
            return {part: run(part.name, function, part.transaction, arguments, library)}
        except MissingReferences as missing:
            self._suspend(part, missing.keys)
            return {}

    def _suspend(self, part: Part, missing: List[str]) -> None:
        """Let a function wait. Its triggers come again when its references have values."""
        # The commit that brings a missing key may also write a key that the call has read.
        keeps_reads = not part.transaction.start_over()
        if keeps_reads and part.wait is not None and not part.wait.is_expired:
            raise Hidden(missing[0])
        part.transaction.catch_up()
        self._answers.suspend(part.transaction, missing)
        wait = self._wait_of(part, missing)
        self._waiting.add(wait, part.wait)
        part.wait, part.is_suspended = wait, True
        self._suspended[_name_of(part.invocation, part.triggers)] = part
        self._suspended_names.add(_roll_call_name(part.invocation))
        self._note_end(part.invocation, is_done=False, has_side_effects=part.has_side_effects)

    def _wait_of(self, part: Part, missing: List[str]) -> Wait:
        """Make a wait that ends with the messages which bring a function to this executor again."""
        single = part.invocation.single
        if part.invocation.is_single:
            return Wait(missing, single.endpoint, [single.message])
        location = part.invocation.schedule.locations[part.name]
        endpoint = self._cloudburst.utils.get_dag_trigger_address(location)
        return Wait(missing, endpoint, [trigger.SerializeToString() for trigger in part.reminders])

    def _enter(self, invocation: Invocation, triggers: List[Any]) -> Part:
        """Join the branches before a function. The first source may have to begin the transaction."""
        # Behind calls that fail for lack of a store, the wait does count towards the deadline.
        backlog_s = time.monotonic() - max(self._loop.inbox.empty_at, self._ledger.unready_at)
        link = self._answers.link
        part = Part(self._sidecar, self._copies, link, self._committer, invocation, triggers, backlog_s)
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

    def _run_batch(self, parts: List[Part], function: Any, library: Any) -> Dict[Part, Any]:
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

    def _leave(self, part: Part, result: Any, runtimes: Dict[str, List[float]]) -> None:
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
            self._ledger.end(invocation.context.ids.try_name, SINK, True, False)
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
        has_side_effects = shows_side_effects(handover.summary)
        self._ledger.end(invocation.context.ids.try_name, part.name, True, has_side_effects)

    def _pass_on(self, invocation: Invocation, failure: Handover) -> None:
        followers = invocation.followers()
        if followers:
            if failure.state != SKIPPED:
                self._answers.tell_siblings(invocation.context, BranchStatus(has_failed=True))
            source = invocation.schedule.target_function
            trigger = self._cloudburst.messages.DagTrigger(id=invocation.schedule.id, source=source)
            self._send(invocation, trigger, failure, followers)
        else:
            self._sink.conclude(invocation, failure)
        self._note_end(invocation, is_done=True, has_side_effects=shows_side_effects(failure.summary))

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
            self._loop.pushers.get(endpoint).send(trigger.SerializeToString())


def _begin(transaction: Transaction) -> Handover:
    """Do what comes before the first function. Returns the handover for the later sources."""
    context = transaction.context
    if context.ids.transaction_id:
        transaction.open()
    if context.shape.has_branches and context.retry.unstable_keys:
        transaction.read_unstable_keys()
        return transaction.share()
    return transaction.share() if context.shape.later_sources else Handover()


def _name_of(invocation: Invocation, triggers: Sequence[Any] = ()) -> Tuple[str, ...]:
    return (
        invocation.context.ids.try_name,
        invocation.schedule.target_function,
        *sorted(one.source for one in triggers),
    )


def _roll_call_name(invocation: Invocation) -> Tuple[str, str]:
    function = "" if invocation.is_single else invocation.schedule.target_function
    return invocation.context.ids.try_name, function
