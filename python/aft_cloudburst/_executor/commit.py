"""The end of a call: its commit, and what the caller gets."""

import logging
import time
from typing import Callable, Optional, Sequence

from .._protocol.branch_status import BranchStatus
from .._protocol.call_context import CallContext
from .._protocol.control import ABANDONED, GRANTED, PUT, PUT_IF_MISSING, Conflict, Intent
from .._protocol.errors import (
    Abandoned,
    OutcomeUnknown,
    Refused,
    TemporaryError,
    Yielded,
    as_plain_errors,
)
from .._protocol.future_keys import may_be_plain
from .._protocol.retry_policy import RetryPolicy
from .._protocol.session_tokens import encode
from .._protocol.try_summary import TrySummary
from .._sidecar.requests import Sidecar
from .._transaction.transaction import Transaction
from .._upstream.variants import Cloudburst, error_tuple
from .scheduler_link import Link

#: The largest direct response that an announcement has, for the case that this executor dies.
_RESPONSE_BYTES_MAX = 1 << 10
_log = logging.getLogger("aft_cloudburst")


class Answers:
    """Lets no caller learn of a commit before the schedulers do."""

    def __init__(self, cloudburst: Cloudburst, sidecar: Sidecar, link: Link, deadline_s: float) -> None:
        self._policy = RetryPolicy(deadline_s)
        self._cloudburst = cloudburst
        self._sidecar = sidecar
        self.link = link

    def commit_future(self, transaction: Transaction, key: str, result: bytes, is_new: bool) -> None:
        """End a call with the value of its future. ``is_new``: no other call can have this key."""
        has_other_writes = transaction.has_written
        needs_commit = has_other_writes or transaction.context.ids.transaction_id
        if is_new and may_be_plain(key) and not needs_commit:
            transaction.merge_members()
            self._put_alone(transaction.context, key, result)
            transaction.end("commit")
            self.tell_end(transaction.context)
            return
        # The call may have read a key that its caller has chosen for the result.
        is_guarded = (has_other_writes or not is_new) and self._sidecar.has_isolation()
        if transaction.has_result_in_set:
            key = ""
        else:
            transaction.put(key, result)
        name = self._announce(transaction, transaction.prepare(), is_guarded)
        token = b""
        ended_try = ""
        try:
            # The caller finds a future in the store, maybe before this executor knows the outcome.
            self._wait_for_permission(transaction, name)
            transaction.merge_members()
            # Only a caller who repeats the call can ask for the result under another key.
            stored = result if transaction.context.ids.fingerprint else b""
            token = transaction.commit(stored, key, has_other_writes, is_guarded)
            ended_try = transaction.context.ids.try_name
        finally:
            self.link.tell_outcome(name, token, ended_try)

    def _announce(
        self, transaction: Transaction, commit_id: str, takes_turns: bool, response: Optional[str] = None
    ) -> bytes:
        context = transaction.context
        written = list(transaction.summary().written) if takes_turns else []
        conflict_keys = transaction.conflict_keys()
        return self.link.announce(
            Intent(
                context.ids.try_name,
                commit_id,
                written,
                context.retry.ticket,
                response,
                conflict_keys,
            )
        )

    def _wait_for_permission(self, transaction: Transaction, name: bytes) -> None:
        """Return when no other try of the call can take effect beside this commit."""
        context = transaction.context
        decisions = self.link.wait_until_noted(name)
        if ABANDONED in decisions:
            raise Abandoned
        conflict = Conflict.among(decisions)
        if conflict is not None:
            raise Yielded(_key_of(conflict, transaction.summary()))
        is_id_known = GRANTED in decisions or context.ids.transaction_id
        if context.ids.scheduler and not is_id_known:
            transaction.forward_successor()

    def _put_alone(self, context: CallContext, key: str, result: bytes) -> None:
        """Write the future of a call without writes. A new try could give it a second value."""
        try:
            self.link.tell_commit(self._sidecar.put_future(key, result))
        except TemporaryError as error:
            self._put_elsewhere(context, key, result, error)

    def _put_elsewhere(
        self, context: CallContext, key: str, value: bytes, error: Exception, kind: bytes = PUT
    ) -> None:
        if isinstance(error, Refused) or not self.link.put_elsewhere(
            context.ids.scheduler, key, value, kind
        ):
            _log.error("the caller gets no answer, because %r cannot be written: %s", key, error)

    def commit_for_message(
        self, transaction: Transaction, result: bytes, send: Callable[[], None]
    ) -> None:
        """End a call whose result goes into a message."""
        is_stored = bool(transaction.context.ids.transaction_id)
        is_announced = not is_stored and len(result) <= _RESPONSE_BYTES_MAX
        needs_commit_permission = transaction.context.needs_commit_permission
        is_guarded = transaction.has_written and self._sidecar.has_isolation()
        commit_id = transaction.prepare()
        name = b""
        token = b""
        ended_try = ""

        def announce() -> None:
            nonlocal name
            response = encode(result) if is_announced else None
            name = self._announce(
                transaction, commit_id, is_guarded and needs_commit_permission, response
            )

        try:
            if needs_commit_permission:
                announce()
                self._wait_for_permission(transaction, name)
            transaction.merge_members()
            # A commit that needs no permission is announced while the sidecar works, which saves a trip.
            meanwhile = None if needs_commit_permission else announce
            token = transaction.commit(result, "", transaction.has_written, is_guarded, meanwhile)
            if not needs_commit_permission and ABANDONED in self.link.wait_until_noted(name):
                raise Abandoned
            # The answer may overtake the token, since the announcement makes new calls wait for that.
            send()
            ended_try = transaction.context.ids.try_name
        except OutcomeUnknown:
            if not is_stored:
                transaction.context = transaction.context.with_retry(unsent_result=encode(result))
            raise
        finally:
            if name:
                self.link.tell_outcome(name, token, ended_try)

    def put(self, context: CallContext, key: str, value: bytes, replaces: bool = True) -> None:
        """Write the value of a future on its own. Without a sidecar, another executor does that."""
        try:
            after = self.link.ask_for_session()
            self.link.tell_commit(self._sidecar.put(key, value, after, replaces).token)
        except (TemporaryError, Refused) as error:
            self._put_elsewhere(context, key, value, error, PUT if replaces else PUT_IF_MISSING)

    def error(self, context: CallContext, text: str, code: Optional[int] = None) -> Optional[bytes]:
        """Keep the call from running again, and give its error tuple. ``None`` if that is too late."""
        name = self.link.announce(Intent(context.ids.try_name))
        self.link.tell_outcome(name, b"")
        if ABANDONED in self.link.wait_until_noted(name):
            return None
        # A scheduler that this executor cannot reach may give the call to another one.
        if self.link.is_silent(context.ids.scheduler):
            context = context.with_retry(is_in_doubt=True)
        return error_tuple(self._cloudburst, context, text, code)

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


def _key_of(conflict: Conflict, summary: TrySummary) -> str:
    """Name the key of a conflict, of which a scheduler may know only the digest."""
    names = (summary.names[digest] for digest in conflict.digests if digest in summary.names)
    return conflict.key or next(names, f"<the key with the CRC-32 {conflict.digests[0]:08x}>")
