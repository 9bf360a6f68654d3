"""What a try tells its caller and the schedulers, apart from its commit."""

import logging
import time
from typing import Callable, NamedTuple, Sequence

from .._protocol.branch_status import BranchStatus
from .._protocol.call_context import CallContext
from .._protocol.call_errors import CallError, Raised
from .._protocol.control import ABANDONED, PUT, PUT_IF_MISSING, Intent, pack
from .._protocol.errors import Abandoned, Refused, TemporaryError, as_plain_errors
from .._protocol.retry_policy import RetryPolicy
from .._protocol.try_summary import TrySummary, digest_of
from .._sidecar.requests import Sidecar
from .._transaction.transaction import Transaction
from .scheduler_link import Link

_log = logging.getLogger("aft_cloudburst")


class Answer(NamedTuple):
    """The message that ends a try, such as a direct response or a continuation."""

    try_name: str
    call_id: str
    endpoint: str
    message: bytes


class Answers:
    """The executor and its committer each have their own."""

    def __init__(
        self, sidecar: Sidecar, link: Link, deadline_s: float, send: Callable[[Answer], None]
    ) -> None:
        self._policy = RetryPolicy(deadline_s)
        self._sidecar = sidecar
        self.link = link
        #: Lets the committer pass the gate, send an answer, and tell the schedulers of the end.
        self.send = send

    def pass_gate(self, context: CallContext) -> None:
        """Before an answer that needs no commit: raise ``Abandoned`` if the try was withdrawn."""
        if not self.link.ledger.pass_gate(context.ids.try_name):
            raise Abandoned

    def put_alone(self, context: CallContext, key: str, result: bytes) -> None:
        """End a call without writes with its future. A new try could give that a second value."""
        self.pass_gate(context)
        try:
            self.link.tell_commit(self._sidecar.put_future(key, result))
        except TemporaryError as error:
            self._put_elsewhere(context, key, result, error)
        else:
            self.tell_end(context)

    def put(self, context: CallContext, key: str, value: bytes, replaces: bool = True) -> None:
        """End a call with a value that is no part of a commit, such as an error."""
        self.pass_gate(context)
        try:
            after = self.link.ask_for_session([digest_of(key)])
            self.link.tell_commit(self._sidecar.put(key, value, after, replaces).token)
        except (TemporaryError, Refused) as error:
            self._put_elsewhere(context, key, value, error, PUT if replaces else PUT_IF_MISSING)
        else:
            self.tell_end(context)

    def _put_elsewhere(
        self, context: CallContext, key: str, value: bytes, error: Exception, kind: bytes = PUT
    ) -> None:
        if isinstance(error, Refused) or not self.link.put_elsewhere(context, key, value, kind):
            _log.error("the caller gets no answer, because %r cannot be written: %s", key, error)
            self.tell_end(context)

    def before_error(self, context: CallContext, why: str, raised: Raised) -> CallContext:
        """Keep the call from running again. Raises ``Abandoned`` if it is too late for that."""
        self.pass_gate(context)
        error = CallError.of(why, context.retry.is_in_doubt, raised)
        name = self.link.announce(pack(Intent(context.ids.try_name, error=error)))
        decisions = self.link.wait_until_noted(name)
        self.link.tell_outcome(name, b"")
        if ABANDONED in decisions:
            raise Abandoned
        # A scheduler that this executor cannot reach may give the call to another one.
        is_silent = self.link.is_silent(context.ids.scheduler)
        return context.with_retry(is_in_doubt=True) if is_silent else context

    def next_try(self, failed: CallContext, summary: TrySummary, label: str, why: str) -> CallContext:
        """See `RetryPolicy.next_try`."""
        return self._policy.next_try(failed, summary, label, why, time.time())

    def tell_end(self, context: CallContext) -> None:
        """Let the scheduler forget a call that has its answer, and start those that wait for it."""
        self.link.tell_end(context.ids.try_name)

    def suspend(self, transaction: Transaction, missing: Sequence[str]) -> None:
        """Before a wait for references: withhold nothing that their producers may need."""
        transaction.merge_members()
        self.link.tell_suspended(transaction.context.ids.try_name, missing)

    def resume(self, context: CallContext) -> None:
        """After that wait: let the calls that need this one's future know that it runs."""
        self.link.tell_suspended(context.ids.try_name, ())

    def tell_siblings(self, context: CallContext, status: BranchStatus) -> None:
        """After a function: leave its status for a parallel one that may wait for it."""
        if context.shape.has_branches:
            self.link.tell_branch_status(context.ids.try_name, status)

    def run_watched(self, context: CallContext, work: Callable[..., None], *arguments: object) -> None:
        """After a death, let the schedulers know whether this try runs at the next one."""
        if context.retry.deaths:
            self.link.tell_running(context.ids.try_name)
        is_dying = False
        try:
            # The user's code also runs while its values are encoded.
            with as_plain_errors():
                work(*arguments)
        except KeyboardInterrupt:
            is_dying = True
            raise
        finally:
            if context.retry.deaths and not is_dying:
                self.link.tell_running("")

    def tell_replay(self, token: bytes) -> None:
        """Let later calls read the commit of an earlier try."""
        self.link.tell_commit(token)
