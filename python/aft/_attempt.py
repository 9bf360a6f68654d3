"""An attempt, as its client knows it: which operations are allowed when. No input or output here."""

from __future__ import annotations

import enum
from collections.abc import Iterable, Mapping
from typing import Any, TypeVar

from aft import _flows, _key_values, _outbox, _traceparent
from aft._attempt_id import AttemptId
from aft._effects import Flow
from aft._flows import Settings
from aft._isolation import Level
from aft._lifetime import DELETION, UNLIMITED, Lifetime
from aft._requests import Tag, Value
from aft._scans import Scanner
from aft._stored_results import ResultStore
from aft.codecs import BYTES, Codec, decoded, encoded
from aft.errors import AftError, AlreadyCommitted, InvalidRequest, OutcomeUnknown, quoted
from aft.ids import id_of_attempt, nonce_of
from aft.tokens import (
    Token,
    Tokens,
    as_tuple,
    attempt_of_commit,
    commits_of,
    session_of_commit,
    tokens_of_one_transaction,
)

T = TypeVar("T")

EMPTY_SESSION = Token()


class Phase(enum.Enum):
    """The state of an attempt, as its client knows it. The values complete "the transaction ..."."""

    RUNNING = "is running"
    COMMITTED = "has committed"
    ABORTED = "was aborted"
    ENDING = "is committing or aborting, or was interrupted while it did"
    UNKNOWN = "has sent its commit, and the outcome is not known"
    HANDED_ON = "was handed on"


def strongest(isolation: Level, tokens: Iterable[Token]) -> Level:
    """Give the strongest isolation that the caller or one of the functions before has asked for."""
    return max([isolation, *(Level.parse(token.isolation) for token in tokens)])


class Attempt:
    """An attempt and the flows of its operations."""

    def __init__(
        self,
        settings: Settings,
        tag: Tag,
        session: Token = EMPTY_SESSION,
        isolation: Level = Level.READ_ATOMIC,
    ) -> None:
        self.settings = settings
        #: The isolation of the commit. Some operations need more than the caller chose at the start.
        self._isolation = isolation
        self.attempt_id = (
            tag.id if isinstance(tag.id, AttemptId) else AttemptId(tag.id, id_of_attempt(tag.id))
        )
        self.attempt_id.traceparent = self.attempt_id.traceparent or _traceparent.current()
        self.node = tag.address
        self.phase = Phase.RUNNING
        self._session = session
        #: The tokens of further branches that the commit names; ``None`` until a commit is sent.
        self._commit_branches: Tokens = None
        #: The error of the commit, if the commit has failed.
        self._commit_error: AftError | None = None
        #: Writes that the sidecar may hold in part, with their errors. ``None`` while a write is in
        #: progress.
        self._doubtful_writes: dict[object, BaseException | None] = {}
        #: The same for nested calls: those that run, and those that have failed after a write.
        self._doubtful_calls: dict[object, BaseException | None] = {}
        #: Number of writes that have begun.
        self._writes = 0
        #: Keys whose last write here was a delete. A scan may have read them before.
        self.deleted_keys: set[str] = set()

    @property
    def is_running(self) -> bool:
        """Whether the attempt takes reads and writes."""
        return self.phase is Phase.RUNNING

    @property
    def id(self) -> str:
        """The transaction id."""
        return self.attempt_id.transaction_id or ""

    @property
    def token(self) -> Token:
        """The token for the next function, or the session after a commit."""
        if self.phase is Phase.HANDED_ON:
            untold_id = self.id if id_of_attempt(self.attempt_id) is None else ""
            return Token(
                str(self.attempt_id),
                self.node,
                self._session.commits,
                untold_id,
                self._isolation.isolation,
                self.attempt_id.traceparent,
            )
        if self.phase is Phase.COMMITTED:
            return self._session
        if self.phase is Phase.RUNNING:
            why = "still runs here: take its token after the `with` block"
        else:
            why = f"{self.phase.value}, so there is nothing to hand on"
        raise InvalidRequest(f"the transaction {why}", self.id)

    def get(self, keys: Iterable[str], codec: Codec[Any] = BYTES) -> Flow[dict[str, Any]]:
        """Read keys."""
        self._check_running()
        return _key_values.read(self.settings, self.attempt_id, keys, self._isolation, codec)

    def scan(self, scanner: Scanner) -> Flow[list[Any]]:
        """List the next page of keys."""
        self._check_running()
        return (yield from scanner.next_page(self.settings, self.attempt_id))

    def delete(self, keys: Iterable[str]) -> Flow[None]:
        """Delete keys."""
        # A text is refused here. Other wrong keys are failed writes.
        listed = _key_values.distinct_keys(keys) if isinstance(keys, str) else keys
        yield from self.put(dict.fromkeys(listed, b""), DELETION)

    def put_if(
        self, key: str, value: Any, expected: Any, lifetime: Lifetime, codec: Codec[Any]
    ) -> Flow[bool]:
        """Write a key if it has the expected value. The commit checks that it still has that value."""
        self._isolation = max(self._isolation, Level.UPDATE_ATOMIC)
        wanted = None if expected is None else bytes(encoded(codec, key, expected))
        found = (yield from self.get([key]))[key]
        # Equal values can have different bytes, as a `dict` in another order has.
        is_expected = found == wanted or (
            None not in (found, wanted) and (decoded(codec, key, found) == expected) is True
        )
        if not is_expected:
            return False
        yield from self.put({key: value}, lifetime, codec)
        return True

    def emit(self, topic: str, payload: Value) -> Flow[str]:
        """Write a message, which consumers receive after the commit. Returns the message's id."""
        emit = _outbox.emit(self.settings, self.attempt_id, topic, payload)
        return (yield from self._write(emit, 1))

    def put(
        self, writes: Mapping[str, Any], lifetime: Lifetime = UNLIMITED, codec: Codec[Any] = BYTES
    ) -> Flow[None]:
        """Write keys. Other transactions see the writes after the commit."""
        write = _key_values.write(self.settings, self.attempt_id, writes, lifetime, codec)
        yield from self._write(write, len(writes))
        if lifetime.deletes:
            self.deleted_keys.update(writes)
        elif self.deleted_keys:
            self.deleted_keys.difference_update(writes)

    def _write(self, write: Flow[T], keys: int) -> Flow[T]:
        self._check_running()
        this = object()
        self._writes += 1
        self._doubtful_writes[this] = None
        try:
            result = yield from write
        except BaseException as error:
            self._doubtful_writes[this] = error
            # The sidecar holds nothing of a refused write of one key. Of several keys, it may hold some.
            if isinstance(error, (InvalidRequest, TypeError)) and keys == 1:
                del self._doubtful_writes[this]
            raise
        del self._doubtful_writes[this]
        return result

    def nest(self, call: Flow[T], isolation: Level, after: tuple[Token, ...]) -> Flow[T]:
        """Run a nested function as a part of this attempt.

        The sidecar cannot take back a part of an attempt. So the attempt does not commit while the
        function runs, or if the function has failed after a write.
        """
        self._isolation = max(self._isolation, isolation)
        this, writes_before = object(), self._writes
        self._doubtful_calls[this] = None
        try:
            yield from _flows.catch_up(self.settings, commits_of(after))
            self._session = Token.merge((self._session, *after))
            value = yield from call
        except BaseException as error:
            self._doubtful_calls[this] = error
            if self._writes == writes_before:
                del self._doubtful_calls[this]
            raise
        del self._doubtful_calls[this]
        if not self.is_running:
            why = f"the transaction that the nested call has joined {self.phase.value}"
            raise InvalidRequest(f"{why}: let the outermost function end it", self.id)
        return value

    def commit(self, also: Tokens = (), until: float | None = None) -> Flow[Token]:
        """Commit, together with the branches that the tokens ``also`` name."""
        self._check_running()
        branches = as_tuple(also)
        if branches:
            tokens_of_one_transaction((Token(str(self.attempt_id), self.node), *branches))
        self._isolation = strongest(self._isolation, branches)
        self._check_writes()
        self.phase, self._commit_branches = Phase.ENDING, branches
        try:
            addresses = list(dict.fromkeys(branch.node for branch in branches))
            tag = yield from _flows.commit(
                self.settings, self.attempt_id, addresses, until, self._isolation
            )
            self._check_winner(tag)
        except AftError as error:
            self.phase = Phase.UNKNOWN if isinstance(error, OutcomeUnknown) else Phase.ABORTED
            self._commit_error = error
            raise
        self.phase = Phase.COMMITTED
        own = Token(commits=(tag.token,) if tag.token else ())
        self._session = Token.merge((self._session, *(Token(commits=b.commits) for b in branches), own))
        return self._session

    def abort(self) -> Flow[None]:
        """Abort the attempt."""
        self._check_running()
        self.phase = Phase.ENDING
        try:
            yield from _flows.abort(self.settings, self.attempt_id)
        except AftError as error:
            is_committed = isinstance(error, AlreadyCommitted)
            self.phase = Phase.COMMITTED if is_committed else Phase.ABORTED
            raise
        self.phase = Phase.ABORTED

    def leave(self, error: BaseException | None, hands_on: bool = False) -> Flow[None]:
        """End a ``with`` block: commit, hand on, or abort if the block has raised ``error``."""
        if self.phase is Phase.ENDING:
            yield from _flows.abort_quietly(self.attempt_id, error)
        if self.phase is not Phase.RUNNING:
            return
        if not self.attempt_id.is_of_this_process:
            # Only the process that began the attempt may end it.
            if error is None:
                self._check_running()
            return
        try:
            if error is None and hands_on:
                self._check_writes()
                self.phase = Phase.HANDED_ON
            elif error is None:
                yield from self.commit()
        except GeneratorExit:
            raise
        except BaseException as refused:
            yield from self._abort_quietly(refused)
            raise
        if error is not None:
            yield from self._abort_quietly(error)

    def run(
        self, call: Flow[object], until: float, results: ResultStore | None
    ) -> Flow[tuple[object, Token | None]]:
        """Run the user's function and commit, unless the function has ended the attempt itself.

        ``results`` stores the function's value in the same transaction.
        """
        try:
            value = yield from call
        except BaseException as error:
            # A retryable error would say that nothing took effect. After a commit this is wrong.
            if _flows.is_retryable(error, begun=True):
                self._check_not_committed(error)
            raise
        if self.phase in (Phase.ENDING, Phase.UNKNOWN) and self._commit_branches is not None:
            # The function has ignored that the outcome of its commit is not known. Commit again.
            self.phase = Phase.RUNNING
        elif self._commit_error is not None:
            # The function has ignored that its commit failed. The caller must not take this for success.
            raise self._commit_error
        if self.phase is Phase.RUNNING:
            for failed in (*self._doubtful_writes.values(), *self._doubtful_calls.values()):
                # The function has ignored that a write failed. A retry repeats all writes.
                if failed is not None and _flows.is_retryable(failed, begun=True):
                    raise failed
            yield from self._commit_with(value, until, results)
        return value, self.token if self.phase is Phase.COMMITTED else None

    def finish(self, value: object, until: float, results: ResultStore | None) -> Flow[Token]:
        """Commit the value of a DAG with the transaction, or abort the transaction."""
        try:
            yield from self._commit_with(value, until, results)
        except GeneratorExit:
            raise
        except BaseException as error:
            yield from self._abort_quietly(error)
            raise
        return self.token

    def _commit_with(self, value: object, until: float, results: ResultStore | None) -> Flow[None]:
        # A commit that was sent before is only repeated.
        if self._commit_branches is None and results is not None:
            yield from results.save(self.settings, self.attempt_id, self.id, value)
        until = max(until, self.settings.clock() + self.settings.commit_deadline_s)
        yield from self.commit(self._commit_branches, until)

    def _check_not_committed(self, failure: BaseException) -> None:
        """Raise if the function has sent a commit before its ``failure``."""
        if self.phase is Phase.COMMITTED:
            why = f"the function has committed, and failed then: {failure}"
            raise AlreadyCommitted(why, self.id, self.token) from failure
        if self.phase in (Phase.ENDING, Phase.UNKNOWN) and self._commit_branches is not None:
            why = f"the function has sent its commit, and failed then: {failure}"
            is_repeatable = not self._commit_branches and self._isolation is Level.READ_ATOMIC
            raise OutcomeUnknown(why, self.id, str(self.attempt_id), is_repeatable) from failure

    def _check_winner(self, tag: Tag) -> None:
        """Raise if another attempt has committed: the writes of this attempt did not take effect."""
        winner = attempt_of_commit(tag.token) if tag.token else ""
        # Only the nonces count: a sidecar with tokens stores each owner's ids under other names.
        if winner and nonce_of(winner) != nonce_of(self.attempt_id):
            why = "another attempt at the transaction has taken effect, and this one has not"
            raise AlreadyCommitted(why, self.id, session_of_commit(tag.token))

    def _abort_quietly(self, error: BaseException) -> Flow[None]:
        if self.phase is Phase.RUNNING:
            self.phase = Phase.ABORTED
        yield from _flows.abort_quietly(self.attempt_id, error)

    def _check_writes(self) -> None:
        """Raise if a write or a nested call has failed or is still in progress."""
        for error in (*self._doubtful_writes.values(), *self._doubtful_calls.values()):
            if isinstance(error, AlreadyCommitted) and error.id == self.id:
                raise error
        for error in self._doubtful_writes.values():
            why = error.message if isinstance(error, AftError) else error and quoted(error)
            why = why or "the write has not ended"
            raise InvalidRequest(
                f"a write failed, so the transaction cannot commit the others: {why}", self.id
            )
        for error in self._doubtful_calls.values():
            why = f"failed after a write ({quoted(error)})" if error else "still runs"
            raise InvalidRequest(f"a nested call {why}, so the transaction cannot commit", self.id)

    def _check_running(self) -> None:
        if self.phase is not Phase.RUNNING:
            raise InvalidRequest(f"the transaction {self.phase.value}; it is over here", self.id)
        if not self.attempt_id.is_of_this_process:
            raise InvalidRequest(
                "the transaction belongs to the process that began it, and this process was forked from "
                "that one: begin a transaction here, or hand on a token at the end of a step",
                self.id,
            )
