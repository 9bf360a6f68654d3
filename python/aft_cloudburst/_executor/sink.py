"""The end of a call: the last sink commits, answers the caller, or lets the call run again.

Each failure travels to the last sink. So one executor decides, after the whole try has ended.
"""

import copy
import logging
import time
from typing import Any, Callable, FrozenSet, Optional, Sequence, Set

from .._protocol.call_context import COMMITTED, FAILED, RETRY, SKIPPED, CallContext, Handover, Note
from .._protocol.call_errors import Raised
from .._protocol.control import RETRY_DAG, RETRY_FUNCTION
from .._protocol.errors import (
    Abandoned,
    AlreadyCommitted,
    Expired,
    FunctionNotFound,
    IdTooOld,
    Refused,
    TemporaryError,
)
from .._protocol.lattices import FILL_LIST
from .._protocol.retry_policy import GaveUp
from .._protocol.roll_call import RETURNED
from .._protocol.session_tokens import decode, encode
from .._protocol.try_summary import (
    CONFLICT,
    EXPIRED_IN_QUEUE,
    NOT_FOUND,
    RECALLED,
    TrySummary,
    digest_of,
)
from .._sidecar.requests import ID_REUSED, Sidecar, has_value
from .._transaction.sets.members import members_in
from .._transaction.transaction import Transaction, large_result
from .._upstream.variants import Cloudburst, error_tuple
from .answers import Answer, Answers
from .commit import Commits, Details
from .functions import describe, log_failure
from .invocation import Invocation

#: Each function passes the text of an error on, so the text has a limit.
_ERROR_CHARACTERS_MAX = 10_000
_log = logging.getLogger("aft_cloudburst")


def failure_of(invocation: Invocation, summary: TrySummary, error: BaseException) -> Handover:
    """Say what the error of a function or of its commit means for the try."""
    name = invocation.schedule.target_function
    # Behind a shorter queue, the call may well end within its lifetime.
    if isinstance(error, Expired) and summary.has_queued_long:
        error = TemporaryError(f"after a long wait for an executor, {error}", EXPIRED_IN_QUEUE)
    # The machine was suspended after this try had drawn its id. The next try draws another one.
    if isinstance(error, IdTooOld) and not invocation.context.ids.transaction_id:
        error = TemporaryError("the clock has jumped since the call got its transaction id")
    text = describe(error)
    if not invocation.is_single:
        text = f"{name}: {text}"[:_ERROR_CHARACTERS_MAX]
    if isinstance(error, FunctionNotFound):
        return Handover(FAILED, text=text, summary=summary._replace(causes={NOT_FOUND: name}))
    if isinstance(error, AlreadyCommitted):
        result = None if error.result is None else encode(error.result)
        return Handover(COMMITTED, [encode(error.token)], text=result)
    if isinstance(error, TemporaryError):
        return Handover(RETRY, text=text, summary=summary._replace(causes=error.causes))
    log_failure(invocation.label, name, error)
    return Handover(FAILED, text=text, summary=summary, raised=tuple(Raised.of(name, error)))


class Sink:
    """The last sinks of DAGs on one executor, or in its committer."""

    def __init__(
        self,
        cloudburst: Cloudburst,
        sidecar: Sidecar,
        answers: Answers,
        wait_for_commits: Callable[[FrozenSet[int]], None] = lambda _: None,
    ) -> None:
        #: Waits until the committer has ended this executor's commits of these keys.
        self._wait_for_commits = wait_for_commits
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
        if not invocation.has_chosen_key:
            return False
        # The commit that creates the set may still be in progress.
        digests = frozenset([digest_of(invocation.output_key)])
        self._wait_for_commits(digests)
        try:
            return self._has_set(invocation.output_key, self._answers.link.ask_for_session(digests))
        except (TemporaryError, Refused):
            return False

    def commit(
        self, commits: Commits, invocation: Invocation, transaction: Transaction, result: bytes
    ) -> None:
        """Let the committer commit the call, and answer it."""
        transaction.check_members()
        origin = invocation.origin()
        try:
            if invocation.has_future:
                key = invocation.output_key
                commits.end_with_future(transaction, key, result, not invocation.has_chosen_key, origin)
            else:
                commits.end_with_message(transaction, result, self._answer(invocation, result), origin)
        except Abandoned as error:
            _log.warning("%s gives no answer: %s", invocation.label, error)
            transaction.end("abort")

    def conclude_commit(self, details: Details, schedulers: Sequence[str], error: Exception) -> None:
        """In the committer: end a try whose commit has failed."""
        invocation = Invocation.of(self._cloudburst.messages, details.origin, schedulers)
        invocation = invocation._replace(context=details.context)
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
            self._conclude(invocation, handover)
        except Abandoned as error:
            _log.warning("%s gives no answer: %s", invocation.label, error)
        except Exception:
            _log.exception("%s cannot send its answer", invocation.label)
            # The scheduler's next roll call then takes the call over.
            self._answers.link.ledger.note_outcome(invocation.context.ids.try_name, RETURNED)

    def _conclude(self, invocation: Invocation, handover: Handover) -> None:
        try:
            if handover.state == COMMITTED:
                self._replay(invocation, handover)
            elif handover.state == RETRY and list(handover.summary.causes) == [RECALLED]:
                self._answers.link.tell_returned(invocation.context)
            elif handover.state == RETRY:
                self._retry(invocation, str(handover.text), handover.summary)
            elif handover.state == SKIPPED:
                self._fail(invocation, "no branch has led to a valid result")
            elif NOT_FOUND in handover.summary.causes:
                self._fail(invocation, str(handover.text), self._cloudburst.messages.FUNC_NOT_FOUND)
            else:
                self._fail(invocation, str(handover.text), raised=handover.raised)
        except TemporaryError as error:
            self._retry(
                # Neither a later error nor a cancellation may say that the call has no effect.
                invocation._replace(context=invocation.context.with_retry(is_in_doubt=True)),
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
        # Any other scheduler may be down, and the caller would wait although its own one lives.
        own = invocation.context.ids.scheduler
        schedulers = [own] if own in invocation.schedulers else invocation.schedulers
        scheduler = self._cloudburst.executor_utils.get_continuation_address(schedulers)
        return invocation.answer(scheduler, continuation.SerializeToString())

    def _replay(self, invocation: Invocation, handover: Handover) -> None:
        """Answer with the result of the try that has committed."""
        sidecar, context = self._sidecar, invocation.context
        _log.warning("%s finds that an earlier one has taken effect", invocation.label)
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
        else:
            self._answers.send(self._answer(invocation, result))

    def _retry(self, invocation: Invocation, why: str, summary: TrySummary) -> None:
        failed = invocation.context
        try:
            if not (failed.ids.scheduler or invocation.is_single):
                raise Refused(why)
            context = self._answers.next_try(failed, summary, invocation.label, why)
        except GaveUp as error:
            # Only a conflict shows that no earlier try or call has committed under the id.
            may_have_committed = failed.ids.transaction_id and CONFLICT not in summary.causes
            last = error.context.with_retry(is_in_doubt=True) if may_have_committed else error.context
            self._fail(invocation._replace(context=last), str(error))
        except Refused as error:
            self._fail(invocation, str(error))
        else:
            self._ask_for_retry(invocation, context)

    def _ask_for_retry(self, invocation: Invocation, context: CallContext) -> None:
        single = invocation.single
        if not invocation.is_single:
            functions = [function.name for function in invocation.schedule.dag.functions]
            context = context.with_ids(call_id=invocation.call_id).with_shape(functions=functions)
            self._answers.link.ask_for_retry(RETRY_DAG, context, self._request_of(invocation.schedule))
        elif context.ids.scheduler:
            self._answers.link.ask_for_retry(RETRY_FUNCTION, context, single.message)
        else:
            # A scheduler without the adapter takes no call back, so this executor keeps it.
            time.sleep(context.retry.pause_s)
            message = single.message + Note(context).encode()
            self._answers.send(invocation.answer(single.endpoint, message))

    def _request_of(self, schedule: Any) -> bytes:
        """Make the call of a DAG again, for a scheduler that has restarted."""
        call = self._cloudburst.messages.DagCall(
            name=schedule.dag.name,
            response_address=schedule.response_address,
            output_key=schedule.output_key,
            continuation=schedule.continuation,
        )
        for name in schedule.arguments:
            call.function_args[name].CopyFrom(schedule.arguments[name])
        request: bytes = call.SerializeToString()
        return request

    def _fail(
        self, invocation: Invocation, why: str, code: Optional[int] = None, raised: Sequence[str] = ()
    ) -> None:
        context = self._answers.before_error(invocation.context, why, Raised(*raised))
        invocation = invocation._replace(context=context)
        _log.error("%s has failed, and the caller gets an error: %s", invocation.label, why)
        result = error_tuple(self._cloudburst, context, why, code)
        if invocation.schedule.response_address:
            self._answers.send(invocation.response(result))
        elif self._would_hide_set(invocation):
            self._answers.tell_end(context)
        else:
            may_have_result = invocation.may_have_result or ID_REUSED in why
            self._answers.put(context, invocation.output_key, result, replaces=not may_have_result)
