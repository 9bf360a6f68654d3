"""The end of a DAG: the last sink commits, answers the caller, or lets the DAG run again.

Each failure travels to the last sink. So one executor decides, after the whole try has ended.
"""

import copy
import logging
from typing import Any, NamedTuple, Sequence, Set

from .._protocol import wire
from .._protocol.call_context import COMMITTED, FAILED, RETRY, SKIPPED, CallContext, Handover
from .._protocol.control import RETRY_DAG
from .._protocol.errors import Abandoned, AlreadyCommitted, Expired, Refused, TemporaryError
from .._protocol.retry_policy import GaveUp, label_of
from .._protocol.session_tokens import decode, encode
from .._protocol.try_summary import CONFLICT, EXPIRED_IN_QUEUE, RECALLED, TrySummary
from .._sidecar.requests import ID_REUSED, Sidecar, has_value
from .._transaction.sets.members import members_in
from .._transaction.transaction import Transaction, large_result
from .._upstream.anna_failover import FILL_LIST
from .._upstream.variants import Cloudburst
from .answers import Answer, Answers
from .commit import Commits, Details, Origin
from .functions import describe, log_failure

#: Each function passes the text of an error on, so the text has a limit.
_ERROR_CHARACTERS_MAX = 10_000
_log = logging.getLogger("aft_cloudburst")


class Invocation(NamedTuple):
    """One function in one try of a DAG, with what it needs to send its result."""

    schedule: Any
    context: CallContext
    schedulers: Sequence[str]

    @property
    def call_id(self) -> str:
        """The schedule id of the first try."""
        return self.context.ids.call_id or self.schedule.id

    @property
    def label(self) -> str:
        """The name of the try in the logs."""
        return label_of(self.context, self.call_id, self.schedule.dag.name, self.schedule.output_key)

    @property
    def output_key(self) -> str:
        """The key of the caller's future."""
        return self.schedule.output_key or self.call_id

    @property
    def has_future(self) -> bool:
        """Whether the result belongs under the output key, and not into a message."""
        return not (self.schedule.continuation.name or self.schedule.response_address)

    @property
    def has_chosen_key(self) -> bool:
        """Whether the result belongs under a key that other calls may use, too."""
        return self.has_future and self.output_key != self.call_id

    @property
    def may_have_result(self) -> bool:
        """Whether a value under the output key counts as the result of a commit that is in doubt."""
        if self.context.ids.fingerprint:
            # A refused call has not asked for its id.
            return self.context.retry.is_in_doubt or bool(self.context.refusal)
        return self.context.retry.is_in_doubt and not self.has_chosen_key

    def answer(self, endpoint: str, message: bytes) -> Answer:
        """Make the message that ends this try."""
        return Answer(self.context.ids.try_name, self.call_id, endpoint, message)

    def response(self, result: bytes) -> Answer:
        """Make a direct response. It names the call in a field that Cloudburst's own client skips."""
        note = wire.Note(text=self.call_id).SerializeToString()
        return self.answer(self.schedule.response_address, result + note)


def failure_of(invocation: Invocation, summary: TrySummary, error: BaseException) -> Handover:
    """Say what the error of a function or of its commit means for the try."""
    name = invocation.schedule.target_function
    # Behind a shorter queue, the call may well end within its lifetime.
    if isinstance(error, Expired) and summary.has_queued_long:
        error = TemporaryError(f"after a long wait for an executor, {error}", EXPIRED_IN_QUEUE)
    text = f"{name}: {describe(error)}"[:_ERROR_CHARACTERS_MAX]
    if isinstance(error, AlreadyCommitted):
        result = None if error.result is None else encode(error.result)
        return Handover(COMMITTED, [encode(error.token)], text=result)
    if isinstance(error, TemporaryError):
        return Handover(RETRY, text=text, summary=summary._replace(causes=error.causes))
    log_failure(invocation.label, name, error)
    return Handover(FAILED, text=text, summary=summary)


class Sink:
    """The last sinks of DAGs on one executor, or in its committer."""

    def __init__(self, cloudburst: Cloudburst, sidecar: Sidecar, answers: Answers) -> None:
        self._cloudburst = cloudburst
        self._sidecar = sidecar
        self._answers = answers

    def join_stored_set(
        self, invocation: Invocation, transaction: Transaction, result: Set[Any]
    ) -> None:
        """Add a result to the set under the output key, if there is one. A put would hide that set."""
        key = invocation.output_key
        if not invocation.has_chosen_key:
            return
        transaction.follow_commits([key])
        if key in transaction.sets.buffered or self._has_set(key, transaction.after):
            transaction.has_result_in_set = True
            if result:
                transaction.sets.put(key, self._cloudburst.serializer.dump_lattice(result).reveal())

    def _has_set(self, key: str, after: Sequence[str] = ()) -> bool:
        sidecar = self._sidecar
        (entry,) = sidecar.get([key], after)
        if has_value(entry):
            return bool(members_in(entry))
        # Anna shows an empty set as missing, but its put has listed it.
        return key.encode() in members_in(sidecar.get([FILL_LIST])[0])

    def _would_hide_set(self, invocation: Invocation) -> bool:
        """Whether an error must stay out of the output key. In doubt, the caller needs its answer."""
        try:
            return invocation.has_chosen_key and self._has_set(invocation.output_key)
        except (TemporaryError, Refused):
            return False

    def commit(
        self, commits: Commits, invocation: Invocation, transaction: Transaction, result: bytes
    ) -> None:
        """Let the committer commit the call, and answer it."""
        transaction.check_members()
        origin = Origin(invocation.schedule.SerializeToString())
        try:
            if invocation.has_future:
                key = invocation.output_key
                commits.end_with_future(transaction, key, result, key == invocation.call_id, origin)
            else:
                commits.end_with_message(transaction, result, self._answer(invocation, result), origin)
        except Abandoned as error:
            _log.warning("%s gives no answer: %s", invocation.label, error)
            transaction.end("abort")

    def conclude_commit(self, details: Details, schedulers: Sequence[str], error: Exception) -> None:
        """In the committer: end a try whose commit has failed."""
        schedule = self._cloudburst.messages.DagSchedule.FromString(details.origin.message)
        invocation = Invocation(schedule, details.context, schedulers)
        if isinstance(error, Abandoned):
            _log.warning("%s gives no answer: %s", invocation.label, error)
        else:
            self.conclude(invocation, failure_of(invocation, details.summary, error))

    def conclude(self, invocation: Invocation, handover: Handover) -> None:
        """End a try that has not committed."""
        invocation = invocation._replace(
            context=invocation.context.with_orphaned(handover.summary.merged_members)
        )
        try:
            if handover.state == COMMITTED:
                self._replay(invocation, handover)
            elif handover.state == RETRY and list(handover.summary.causes) == [RECALLED]:
                self._answers.link.tell_returned(invocation.context)
            elif handover.state == RETRY:
                self._retry(invocation, str(handover.text), handover.summary)
            elif handover.state == SKIPPED:
                self._fail(invocation, "no branch has led to a valid result")
            else:
                self._fail(invocation, str(handover.text))
        except TemporaryError as error:
            self._retry(
                invocation,
                f"the call has taken effect, but its result cannot be read: {error}",
                TrySummary(),
            )
        except Refused as error:
            self._fail(invocation, str(error))

    def _answer(self, invocation: Invocation, result: bytes) -> Answer:
        """Make the message for the continuation, or for a caller that waits for a direct response."""
        if not invocation.schedule.continuation.name:
            return invocation.response(result)
        # A retry needs the schedule as it is.
        continuation = copy.deepcopy(invocation.schedule.continuation)
        continuation.id, continuation.result = invocation.call_id, result
        if invocation.context.ids.fingerprint and not continuation.call.client_id:
            # A replay sends the continuation again, and that DAG must take effect once, too.
            continuation.call.client_id = invocation.context.ids.name
        scheduler = self._cloudburst.executor_utils.get_continuation_address(invocation.schedulers)
        return invocation.answer(scheduler, continuation.SerializeToString())

    def _replay(self, invocation: Invocation, handover: Handover) -> None:
        """Answer with the result of the try that has committed."""
        sidecar, context = self._sidecar, invocation.context
        for token in handover.after:
            self._answers.tell_replay(decode(token))
        # Without a caller's id, the commit has written this very future. With one, a value under the
        # key is this result, or that of a later call, which must stay.
        if invocation.has_future and (
            not context.ids.fingerprint
            or sidecar.get([invocation.output_key], handover.after)[0].HasField("value")
        ):
            self._answers.tell_end(context)
            return
        result = (
            large_result(sidecar, context, handover.after)
            if handover.text is None
            else decode(handover.text)
        )
        if result is None and context.retry.unsent_result is not None:
            result = decode(context.retry.unsent_result)
        if result is None:
            fate = "has expired" if context.ids.fingerprint else "was lost with its executor"
            raise Refused(f"the call has taken effect before, and its result {fate}")
        if invocation.has_future:
            self._answers.put(context, invocation.output_key, result)
            self._answers.tell_end(context)
        else:
            self._answers.send(self._answer(invocation, result))

    def _retry(self, invocation: Invocation, why: str, summary: TrySummary) -> None:
        failed = invocation.context
        try:
            if not failed.ids.scheduler:
                raise Refused(why)
            context = self._answers.next_try(failed, summary, invocation.label, why)
        except Refused as error:
            # Only a conflict shows that no earlier call has committed under the caller's id.
            if isinstance(error, GaveUp) and failed.ids.fingerprint and CONFLICT not in summary.causes:
                invocation = invocation._replace(context=failed.with_retry(is_in_doubt=True))
            self._fail(invocation, str(error))
            return
        schedule = invocation.schedule
        call = self._cloudburst.messages.DagCall(
            name=schedule.dag.name,
            response_address=schedule.response_address,
            output_key=schedule.output_key,
            continuation=schedule.continuation,
        )
        for name in schedule.arguments:
            call.function_args[name].CopyFrom(schedule.arguments[name])
        functions = [function.name for function in schedule.dag.functions]
        context = context.with_ids(call_id=invocation.call_id).with_shape(functions=functions)
        self._answers.link.ask_for_retry(RETRY_DAG, context, call.SerializeToString())

    def _fail(self, invocation: Invocation, why: str) -> None:
        _log.error("%s has failed, and the caller gets an error: %s", invocation.label, why)
        result = self._answers.error(invocation.context, why)
        if result is None:
            return
        if invocation.schedule.response_address:
            self._answers.send(invocation.response(result))
            return
        try:
            if not self._would_hide_set(invocation):
                may_have_result = invocation.may_have_result or ID_REUSED in why
                self._answers.put(
                    invocation.context, invocation.output_key, result, replaces=not may_have_result
                )
        finally:
            self._answers.tell_end(invocation.context)
