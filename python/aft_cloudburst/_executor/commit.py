"""The commit of a call. The executor prepares it, and its committer carries it out.

No caller learns of a commit before the schedulers do.
"""

from typing import Any, Callable, NamedTuple, Optional, Sequence, Set

from .._protocol.call_context import CallContext, CallId, RetryState, Shape
from .._protocol.control import ABANDONED, GRANTED, Conflict, Intent, pack
from .._protocol.errors import Abandoned, OutcomeUnknown, Refused, Yielded
from .._protocol.future_keys import may_be_plain
from .._protocol.session_tokens import encode
from .._protocol.try_summary import TrySummary, digest_of
from .._sidecar.requests import Sidecar
from .._transaction.prepared_commit import PreparedCommit
from .._transaction.transaction import Transaction, forward_successor
from .answers import Answer, Answers
from .committer import Committer
from .invocation import Origin
from .scheduler_link import Link

#: The largest direct response that an announcement has, for the case that this machine dies.
_RESPONSE_BYTES_MAX = 1 << 10


class Commit(NamedTuple):
    """All that the committer needs to end a call."""

    prepared: PreparedCommit
    #: The packed `Intent`.
    intent: bytes
    try_name: str
    #: Whether the schedulers must reply before the sidecar gets the commit.
    needs_permission: bool
    #: The fields of the `Answer`. A future has none, because the commit writes it.
    answer: Sequence[Any]
    #: The fields of the `Details`.
    details: Sequence[Any]

    def flat(self) -> Sequence[Any]:
        """Give plain tuples, which pickle handles several times faster than named ones."""
        return (tuple(self.prepared), *self[1:])

    @staticmethod
    def of(flat: Sequence[Any]) -> "Commit":
        """Undo `flat`."""
        return Commit(PreparedCommit(*flat[0]), *flat[1:])


class Details(NamedTuple):
    """What the committer needs only if a commit does not go smoothly."""

    context: CallContext
    summary: TrySummary
    origin: Origin
    #: The result of a call without an id that goes into a message. The store does not keep that.
    unstored_result: Optional[bytes]

    def flat(self) -> Sequence[Any]:
        """See `Commit.flat`."""
        ids, shape, retry, *others = self.context
        context = tuple(ids), tuple(shape), tuple(retry), others
        return context, tuple(self.summary), tuple(self.origin), self.unstored_result

    @staticmethod
    def of(commit: Commit) -> "Details":
        """Undo `flat`."""
        (ids, shape, retry, others), summary, origin, result = commit.details
        context = CallContext(CallId(*ids), Shape(*shape), RetryState(*retry), *others)
        return Details(context, TrySummary(*summary), Origin(*origin), result)


class CommitFailed(Exception):
    """A call has no answer yet. The details have the context that its next try needs."""

    def __init__(self, cause: Exception, details: Details) -> None:
        super().__init__(cause)
        self.cause = cause
        self.details = details


class Commits:
    """The executor's part. Each method returns before the store has the commit."""

    def __init__(self, sidecar: Sidecar, answers: Answers, committer: Committer) -> None:
        self._sidecar = sidecar
        self._answers = answers
        self._committer = committer

    def end_with_future(
        self, transaction: Transaction, key: str, result: bytes, is_new: bool, origin: Origin
    ) -> None:
        """End a call with the value of its future. ``is_new``: no other call can have this key."""
        needs_commit = transaction.has_written or transaction.context.ids.transaction_id
        if is_new and may_be_plain(key) and not needs_commit:
            transaction.merge_members()
            self._answers.put_alone(transaction.context, key, result)
            transaction.end("commit")
            return
        has_other_writes = transaction.has_written or transaction.has_members
        # The call may have read a key that its caller has chosen for the result.
        is_guarded = (has_other_writes or not is_new) and self._sidecar.has_isolation()
        if transaction.has_result_in_set:
            key = ""
        else:
            transaction.put(key, result)
        # Only a caller who repeats the call can ask for the result under another key.
        stored = result if transaction.context.ids.fingerprint else b""
        prepared = transaction.prepare(stored, key, has_other_writes, is_guarded)
        self._hand_over(transaction, prepared, is_guarded, origin)

    def end_with_message(
        self, transaction: Transaction, result: bytes, answer: Answer, origin: Origin
    ) -> None:
        """End a call whose result goes into a message."""
        if not (transaction.has_written or transaction.context.ids.transaction_id):
            transaction.merge_members()
            # The reads were atomic when they were made, so the caller need not wait.
            self._answers.send(answer)
            transaction.end("commit")
            return
        has_writes = transaction.has_written or transaction.has_members
        is_guarded = has_writes and self._sidecar.has_isolation()
        prepared = transaction.prepare(result, "", has_writes, is_guarded)
        takes_turns = is_guarded and transaction.context.needs_commit_permission
        # The store keeps only the result of a call with an id.
        unstored = None if transaction.context.ids.transaction_id else result
        self._hand_over(transaction, prepared, takes_turns, origin, answer, unstored)

    def _hand_over(
        self,
        transaction: Transaction,
        prepared: PreparedCommit,
        takes_turns: bool,
        origin: Origin,
        answer: Sequence[Any] = (),
        unstored: Optional[bytes] = None,
    ) -> None:
        context = transaction.context
        summary = transaction.summary()
        if summary.buffered_members:
            # A later call must wait for this commit before it reads one of these sets.
            sets = {key for key, _ in summary.buffered_members}
            summary = summary._replace(written=summary.written.union(map(digest_of, sets)))
        intent = Intent(
            context.ids.try_name,
            prepared.id,
            list(summary.written),
            context.retry.ticket,
            encode(unstored) if unstored and len(unstored) <= _RESPONSE_BYTES_MAX else None,
            takes_turns,
        )
        # The caller finds a future in the store, maybe before the committer knows the outcome.
        needs_permission = not answer or context.needs_commit_permission
        details = Details(context, summary, origin, unstored).flat()
        commit = Commit(
            prepared, pack(intent), intent.try_name, needs_permission, tuple(answer), details
        )
        self._committer.commit(commit.flat(), summary.written)


def carry_out(
    commit: Commit,
    sidecar: Sidecar,
    link: Link,
    send: Callable[[Answer], None],
    on_started: Callable[[], None],
) -> None:
    """In the committer: commit and answer a call. Raises ``CommitFailed``."""
    name = b""
    decisions: Set[bytes] = set()
    is_sent = False
    token = b""
    ended_try = ""

    def meanwhile() -> None:
        nonlocal name
        # A commit that needs no permission is announced while the sidecar works, which saves a trip.
        if not commit.needs_permission:
            name = link.announce(commit.intent)
            decisions.update(link.wait_until_noted(name))
        on_started()

    try:
        if not link.ledger.pass_gate(commit.try_name):
            raise Abandoned
        if commit.needs_permission:
            name = link.announce(commit.intent)
            _wait_for_permission(commit, name, sidecar, link)
        is_sent = True
        token = commit.prepared.send(sidecar, meanwhile)
        # The next try finds this commit, and answers for it.
        if ABANDONED in decisions or link.ledger.is_withdrawn(commit.try_name):
            raise Abandoned
        # The answer may overtake the token, since new calls on these keys wait for that.
        if commit.answer:
            if not link.ledger.pass_gate(commit.try_name, is_answering=True):
                raise Abandoned
            send(Answer(*commit.answer))
        ended_try = commit.try_name
    except Exception as error:
        if isinstance(error, Refused) or not is_sent:
            commit.prepared.abort(sidecar)
        is_in_doubt = is_sent and isinstance(error, OutcomeUnknown)
        raise CommitFailed(error, _in_doubt(commit) if is_in_doubt else Details.of(commit)) from None
    finally:
        if name:
            link.tell_outcome(name, token, ended_try)


def _wait_for_permission(commit: Commit, name: bytes, sidecar: Sidecar, link: Link) -> None:
    """Return when no other try of the call can take effect beside this commit."""
    decisions = link.wait_until_noted(name)
    if ABANDONED in decisions:
        raise Abandoned
    conflict = Conflict.among(decisions)
    if conflict is not None:
        raise Yielded(_key_of(conflict, Details.of(commit).summary))
    if GRANTED not in decisions:
        ids = Details.of(commit).context.ids
        if ids.scheduler and not ids.transaction_id:
            forward_successor(sidecar, ids, commit.prepared.id)


def _in_doubt(commit: Commit) -> Details:
    """Plan a try that cannot take effect beside this commit, and that can answer for it."""
    details = Details.of(commit)
    context = details.context.with_ids(transaction_id=commit.prepared.id).with_retry(is_in_doubt=True)
    if details.unstored_result is not None:
        context = context.with_retry(unsent_result=encode(details.unstored_result))
    return details._replace(context=context)


def _key_of(conflict: Conflict, summary: TrySummary) -> str:
    """Name the key of a conflict, of which a scheduler may know only the digest."""
    names = (summary.names[digest] for digest in conflict.digests if digest in summary.names)
    return conflict.key or next(names, f"<the key with the CRC-32 {conflict.digests[0]:08x}>")
