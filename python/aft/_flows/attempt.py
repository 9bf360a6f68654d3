"""An attempt, as its client knows it: how it is continued, joined and ended."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeVar

from aft._flows import chain_step, outcomes
from aft._flows.attempt_options import OF_BLOCK, AttemptOptions
from aft._flows.operations import Operations
from aft._flows.phases import COMMITTED, ENDING, RUNNING, Phase
from aft._flows.sender import Sender
from aft._flows.session import Session
from aft._flows.settings import Settings
from aft._flows.turns import Turns, nested_calls
from aft._process import NOTED_PID
from aft._protocol.encoding import (
    COMMIT,
    ONCE,
    WANTS_ID,
    Encoded,
    Sendable,
    field,
    joined,
    parsed,
    serialized,
)
from aft._protocol.flow import Answer, Flow, Reply, Request
from aft._protocol.sidecar import (
    Sidecar,
)
from aft._wire import v1_pb2 as v1
from aft.errors import (
    AftError,
    AlreadyCommitted,
    InvalidRequest,
    OutcomeUnknown,
    RetryableError,
    quoted,
)
from aft.ids import nonce_of
from aft.policy import Level
from aft.tokens import (
    Token,
    Tokens,
    as_tuple,
    attempt_of_commit,
    commits_of,
    is_sealed,
    session_of,
    session_of_commit,
    tokens_of_one_transaction,
)

T = TypeVar("T")


class Attempt(Operations):
    """An attempt, with the flows that end it."""

    sessions: tuple[Token, ...] = ()
    """The sessions that the attempt reads."""
    _commit: Sendable | None = None
    """The commit, once it may have been sent."""
    _commit_error: AftError | None = None
    _commit_token = b""
    objection: AftError | None = None
    """Why the failure or the abort of the function does not stand."""
    _callbacks: Sequence[tuple[Callable[[], object], tuple[object, ...]]] = ()
    """The callbacks of `on_commit`, each with the nested calls that have added it."""
    has_callbacks_due = False

    def __init__(
        self,
        settings: Settings,
        sidecar: Sidecar,
        isolation: Level,
        options: AttemptOptions = OF_BLOCK,
        after: tuple[Token, ...] = (),
    ) -> None:
        Sender.__init__(self, settings, sidecar, isolation, options)
        if after:
            self.sessions, self.after = (Token.merge(after),), commits_of(after)
        #: Nested calls that run, with ``None``, and those that have failed after a write.
        self._doubtful_calls: dict[object, BaseException | None] = {}

    def lock(self, make: Callable[[], T]) -> T:
        """Give the lock by which the calls that write take turns. ``make`` makes one for the caller."""
        self.check_running()
        # Most attempts need none. Threads and tasks have different ones, and `setdefault` is atomic.
        locks = vars(self).setdefault("_locks", {})
        lock: T = locks.get(make) or locks.setdefault(make, make())
        return lock

    def raise_level(self, level: Level) -> None:
        """Let the attempt commit with at least this level."""
        self.isolation = max(self.isolation, level)

    def note_autonomous(self, session: Session, commit: bytes | None, checked_key: str) -> None:
        """Let a step see what a call in its context has committed or checked apart."""
        chain = self.chain
        if chain is None or chain.function is None or chain.commits is None or not self.is_running:
            return
        # Fresh reads can keep branches from agreeing. Only a plan cures that, by running serially.
        needs_fresh_reads = chain.function.call > 0
        if session is self.settings.session:
            if commit:
                chain.commits.note_commit(commit)
            elif checked_key and not chain.commits.note_check(checked_key):
                needs_fresh_reads = True
        if needs_fresh_reads and "fresh" in self.sidecar.features:
            self.read_fresh_from_now()

    def note_call(self) -> object:
        """Refuse to commit until `note_return`: a write that waits for its turn belongs to the work."""
        call = object()
        self._doubtful_writes[call] = None
        return call

    def note_return(self, call: object) -> None:
        """Note that a call of `note_call` has ended."""
        del self._doubtful_writes[call]

    def on_commit(self, callback: Callable[[], object]) -> None:
        """Keep a callback until the commit."""
        self.check_running()
        if self.options.hands_on:
            why = "a callback cannot travel to the function that commits: use emit, or on_commit there"
            raise InvalidRequest(why, self.id or None)
        vars(self).setdefault("_callbacks", []).append((callback, nested_calls.get()))

    def take_callbacks(self) -> list[Callable[[], object]]:
        """Give the callbacks, once, after the commit of this very attempt."""
        if not self.has_callbacks_due:
            return []
        self.has_callbacks_due = False
        failed = vars(self).get("_failed_calls", set())
        return [callback for callback, calls in self._callbacks if failed.isdisjoint(calls)]

    @property
    def has_committed(self) -> bool:
        """Whether the transaction id has taken effect."""
        return self.phase is COMMITTED

    def give_up(self) -> None:
        """End the attempt of a function that has failed, so that a task of it begins nothing later."""
        if self.phase is RUNNING and not self.name:
            self.phase = Phase.ABORTED

    @property
    def token(self) -> Token:
        """The token for the next function, or the session after a commit."""
        if self.phase is Phase.HANDED_ON:
            return chain_step.token_to_hand_on(self)
        if self.phase is COMMITTED:
            own = session_of(self._commit_token)
            return Token.merge((*self.sessions, own)) if self.sessions else own
        if self.phase is Phase.ABORTED and self.keeps_open:
            why = "this step has failed or was aborted, so there is nothing to hand on"
            raise InvalidRequest(why, self.id)
        if self.phase is RUNNING:
            why = "still runs here: take its token after the `with` block"
        else:
            why = f"{self.phase.value}, so there is nothing to hand on"
        raise InvalidRequest(f"the transaction {why}", self.id)

    def nest(self, call: Flow[T], isolation: Level, after: tuple[Token, ...]) -> Flow[T]:
        """Run a nested function as a part of this attempt, after the earlier ones beside it.

        The sidecar cannot take back a part of an attempt. So the attempt does not commit while the
        function runs, or if the function has failed after a write.
        """
        self.raise_level(isolation)
        turns: Turns = self.turns or vars(self).setdefault("turns", Turns())
        this, outer_calls, writes_before = turns.line_up(), nested_calls.get(), None
        self._doubtful_calls[this] = None
        nested_calls.set((*outer_calls, this))
        try:
            yield from turns.wait(this, self.options.turn_timeout_s)
            writes_before = self._writes
            if commits := commits_of(after):
                yield from self.send([Request(after=commits).SerializeToString()])
            self.sessions = (Token.merge((*self.sessions, *after)),)
            value = yield from call
        except BaseException as error:
            self._doubtful_calls[this] = error
            if writes_before in (None, self._writes):
                del self._doubtful_calls[this]
            if self._callbacks:
                vars(self).setdefault("_failed_calls", set()).add(this)
            raise
        finally:
            turns.leave(this)
            nested_calls.set(outer_calls)
        del self._doubtful_calls[this]
        if not self.is_running:
            why = f"the transaction that the nested call has joined {self.phase.value}"
            raise InvalidRequest(f"{why}: let the outermost function end it", self.id)
        return value

    def commit_early(self, also: Tokens) -> Flow[Token]:
        """Commit before the function has returned, with the branches that the tokens ``also`` name."""
        is_pending = self.options.stores_result and self.options.serializer is not None
        pending = v1.StoredResult(format=v1.RESULT_FORMAT_PENDING, is_optional=True)
        yield from self.commit(as_tuple(also), None, pending if is_pending else None)
        return self.token

    def commit(
        self,
        branches: tuple[Token, ...] = (),
        until: float | None = None,
        result: v1.StoredResult | None = None,
    ) -> Flow[Reply]:
        """Commit, and repeat the commit until its outcome is known or the time is over."""
        self.check_running()
        if self._doubtful_writes or self._doubtful_calls:
            self.check_writes()
        if not self.name and self._commit is None and (self.id or branches):
            # Somebody may have aborted the id that the function has learned.
            yield from self.begin()
        if branches:
            tokens_of_one_transaction((Token(self.first or self.name, self.node), *branches))
            self.isolation = chain_step.strongest(self.isolation, branches)
            self.sessions += tuple(Token(commits=branch.commits) for branch in branches)
        if not self.sending.acquire(False):
            yield from self.wait_for_sender()
        request = self._sealed(branches, result)
        if until is None:
            until = self.settings.clock() + self.settings.commit_deadline_s
        try:
            reply: Reply = yield request, outcomes.outcome_wait_s(self.settings, until)
        except AftError as error:
            return (yield from self._decide(request, error, until))
        return reply if self.note_commit(reply) else (yield from self._decide(request, reply, until))

    def plain_commit(self, result: v1.StoredResult | None = None) -> Encoded | None:
        """Give the commit, if it needs no flow. `note_commit` must get the answer."""
        if (
            self.phase is not RUNNING
            or self.pid != NOTED_PID[0]
            or self._doubtful_writes
            or self._doubtful_calls
            or (self.id and not self.name)
            or not self.sending.acquire(False)
        ):
            return None
        return serialized(self._sealed((), result))

    def _sealed(self, branches: tuple[Token, ...], result: v1.StoredResult | None) -> Sendable:
        """Take no more writes, and give the commit. The caller has acquired `_sending`."""
        try:
            self.phase = ENDING
            request = self._commit = self._commit or self._commit_request(branches, result)
            return request
        finally:
            self.sending.release()

    def note_commit(self, answer: Answer) -> bool:
        """Take the answer to a commit, if it is a plain success."""
        if isinstance(answer, BaseException) or answer.HasField("error") or answer.replayed:
            return False
        self._note_committed(answer, answer.token, self.sidecar.is_local)
        return True

    def _note_committed(self, reply: Reply, token: bytes, is_local: bool) -> None:
        if not self.name:
            self.sidecar.keep_id(reply.next_id)
            self.note_reply(reply)
        if reply.warnings:
            self.log_warnings(reply)
        self._commit_token, self.phase = token, COMMITTED
        self.settings.session.add(token, is_local)
        if self._callbacks:
            self.has_callbacks_due = True

    def _decide(self, sent: Sendable, first: Reply | AftError | None, until: float) -> Flow[Reply]:
        """Find the outcome of a commit whose ``first`` answer is no plain success."""
        request = self._commit = parsed(sent)
        try:
            while True:
                try:
                    reply = yield from outcomes.decide(self.settings, request, self.id, until, first)
                    if reply.HasField("error") or reply.replayed:
                        self._check_is_winner(reply)
                    break
                except RetryableError as error:
                    wait_s = self.pause_for_restart(error)
                yield wait_s
                first, until = None, max(until, self.settings.clock() + self.settings.commit_deadline_s)
        except AftError as error:
            self.phase = Phase.UNKNOWN if isinstance(error, OutcomeUnknown) else Phase.ABORTED
            self._commit_error = error
            raise
        wrote_nothing = reply.replayed and session_of_commit(reply.token) is None
        self._note_committed(reply, b"" if wrote_nothing else reply.token, is_local=False)
        return reply

    def _commit_request(self, branches: tuple[Token, ...], result: v1.StoredResult | None) -> Sendable:
        end = COMMIT
        if branches or result is not None:
            nodes = dict.fromkeys(branch.node for branch in branches if not is_sealed(branch))
            tokens = [str(branch) for branch in branches if is_sealed(branch)]
            commit = v1.Commit(nodes=list(nodes), tokens=tokens, result=result)
            end = Request(commit=commit).SerializeToString()
        if not self.name:
            # The client must know the id to ask for a lost reply.
            self.tell_id()
            end += WANTS_ID
        elif self.options.stores_result and self.once is not None:
            is_unchanged = self.once_field and self.once.id == self.id
            end += (
                self.once_field if is_unchanged else field(ONCE, self.once_in_use().SerializeToString())
            )
        writes = self._buffer_step(len(self._buffer)) if self._buffer else ()
        return joined([self.address(), *writes, end])

    def _check_is_winner(self, reply: Reply) -> None:
        """Raise for a commit that has failed or is a replay, unless this attempt has taken effect."""
        if reply.state != v1.STATE_COMMITTED or reply.error.code == "ID_REUSED":
            raise self.error_of(reply, self.id)
        # Only this client knows the id of a transaction in one request. Of attempt ids, the nonces
        # count: a sidecar with tokens stores each owner's ids under other names.
        if self.name and nonce_of(attempt_of_commit(reply.token)) != nonce_of(self.name):
            self.failure_in(reply)
            why = "another attempt at the transaction has taken effect, and this one has not"
            if self.first:
                why = "the transaction has committed already, so this run of the function has no effect"
            done = AlreadyCommitted(why, self.id, session_of_commit(reply.token))
            raise outcomes.with_result(done, reply)

    def once_in_use(self) -> v1.Once:
        """Name the work by the id in use, which may be a successor of the chosen one."""
        once = self.once or v1.Once()
        return v1.Once(
            id=self.id,
            operation=once.operation,
            fingerprint=once.fingerprint,
            remember_ms=once.remember_ms,
        )

    def check_writes(self) -> None:
        """Raise if a write or a nested call has failed or is still in progress."""
        for error in (*self._doubtful_writes.values(), *self._doubtful_calls.values()):
            if isinstance(error, AlreadyCommitted) and error.id == self.id:
                raise error
        if self.interleaving is not None:
            raise self.interleaving
        for error in self._doubtful_writes.values():
            why = error.message if isinstance(error, AftError) else error and quoted(error)
            why = why or "the write has not ended"
            raise InvalidRequest(
                f"a write failed, so the transaction cannot commit the others: {why}", self.id
            )
        for error in self._doubtful_calls.values():
            why = f"failed after a write ({quoted(error)})" if error else "still runs"
            raise InvalidRequest(f"a nested call {why}, so the transaction cannot commit", self.id)
