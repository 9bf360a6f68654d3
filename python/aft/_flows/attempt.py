"""An attempt, as its client knows it: its operations, and which of them are allowed when."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, TypeVar

from aft import _telemetry, results
from aft._flows import outcomes, retries
from aft._flows.sender import COMMITTED, ENDING, RUNNING, Phase, Sender
from aft._flows.settings import Settings, session_for
from aft._process import NOTED_PID
from aft._protocol.arguments import (
    DELETION,
    Lifetime,
    bytes_of,
    checked_amount,
    checked_key,
    checked_name,
    distinct_keys,
    encoded_writes,
)
from aft._protocol.encoding import (
    COMMIT,
    HAND_ON,
    ONCE,
    STEP,
    WANTS_ID,
    Sendable,
    add_step,
    field,
    get_many_step,
    get_step,
    joined,
    parsed,
    put_step,
)
from aft._protocol.flow import Answer, Flow, Reply, Request, shielded
from aft._protocol.replies import decoded_values, error_of, ttl_of
from aft._protocol.sidecar import (
    BUFFER_BYTES_MAX,
    BUFFER_KEYS_MAX,
    CHECKED_BYTES_MIN,
    WRITE_BYTES,
    Sidecar,
    check_sizes,
)
from aft._wire import v1_pb2 as v1
from aft.codecs import BYTES, Codec, decoded, encoded
from aft.errors import (
    AftError,
    AlreadyCommitted,
    InvalidRequest,
    OutcomeUnknown,
    RetryableError,
    quoted,
)
from aft.ids import id_of_attempt, nonce_of
from aft.policy import Level
from aft.results import Serializer
from aft.tokens import (
    Token,
    Tokens,
    as_tuple,
    attempt_of_commit,
    commits_of,
    session_of,
    session_of_commit,
    tokens_of_one_transaction,
)

T = TypeVar("T")

_warned_of: set[str] = set()
"""The types of the values that this process could not store."""


def strongest(isolation: Level, tokens: Iterable[Token]) -> Level:
    """Give the strongest isolation that the caller or one of the functions before has asked for."""
    return max([isolation, *(Level.parse(token.isolation) for token in tokens)])


class Attempt(Sender):
    """An attempt and the flows of its operations."""

    serializer: Serializer | None = None
    """How the commit stores the function's value."""
    stores_result = False
    """Whether a replay may ask for the function's value."""
    _session: tuple[Token, ...] = ()
    """The sessions that the attempt reads."""
    _commit: Sendable | None = None
    """The commit, once it may have been sent."""
    _commit_error: AftError | None = None
    _commit_token = b""

    def __init__(
        self, settings: Settings, sidecar: Sidecar, isolation: Level, after: tuple[Token, ...] = ()
    ) -> None:
        Sender.__init__(self, settings, sidecar, isolation)
        if after:
            self._session, self.after = (Token.merge(after),), commits_of(after)
        #: Nested calls that run, with ``None``, and those that have failed after a write.
        self._doubtful_calls: dict[object, BaseException | None] = {}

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
            untold_id = self.id if id_of_attempt(self.name) is None else ""
            commits = commits_of(self._session) if self._session else ()
            return Token(
                self.name, self.node, commits, untold_id, self._isolation.isolation, self.traceparent
            )
        if self.phase is COMMITTED:
            own = session_of(self._commit_token)
            return Token.merge((*self._session, own)) if self._session else own
        if self.phase is RUNNING:
            why = "still runs here: take its token after the `with` block"
        else:
            why = f"{self.phase.value}, so there is nothing to hand on"
        raise InvalidRequest(f"the transaction {why}", self.id)

    def join(self, tokens: tuple[Token, ...]) -> Flow[None]:
        """Continue the attempt of earlier functions, given one token for each of their branches."""
        first = tokens[0]
        self.id = first.id or id_of_attempt(first.attempt) or ""
        self._note_name(first.attempt)
        self.traceparent = _telemetry.traceparent_after(first.traceparent)
        # The system's random bytes differ in forked processes, too.
        self.branch = int.from_bytes(os.urandom(8), "big") | 1 << 63
        after: Sequence[bytes] = ()
        if len(tokens) > 1 or first.commits or first.isolation != "read-atomic":
            self._isolation = strongest(self._isolation, tokens)
            self._session = tuple(Token(commits=token.commits) for token in tokens)
            if commits := commits_of(tokens):
                after = session_for(self.settings, commits)
        for node in dict.fromkeys([token.node for token in tokens]):
            request = Request(from_node=node, after=after)
            request.MergeFromString(self._address())
            self.node, after = (
                (yield from outcomes.continue_attempt(self.settings, request, self.id)),
                (),
            )
        self._note_request()

    def get(self, keys: Sequence[str], codec: Codec[Any] = BYTES) -> Flow[dict[str, Any]]:
        """Read distinct keys."""
        self._check_running()
        is_written = not self.written.keys().isdisjoint(keys)
        found = self._known(keys) if self._read else {}
        if len(found) < len(keys):
            asked = [key for key in keys if key not in found] if found else keys
            step = get_step(asked[0]) if len(asked) == 1 else get_many_step(asked)
            found |= self._values_in((yield from self._send([step], is_written)))
        return decoded_values({key: found[key] for key in keys}, codec)

    def ttl(self, key: str) -> Flow[float | None]:
        """Read the rest of a key's lifetime."""
        result = yield from self.step(v1.Step(get=v1.Get(keys=[checked_key(key)])))
        return ttl_of(result.entries[0], self.settings.wall_clock())

    def step(self, step: v1.Step) -> Flow[v1.StepResult]:
        """Take a step that reads, behind all earlier writes."""
        self._check_running()
        return (yield from self._send(_fields_of(step), with_buffer=True)).results[-1]

    def put(self, writes: Mapping[str, Any], lifetime: Lifetime, codec: Codec[Any]) -> Flow[None]:
        """Write keys, all or none. Other transactions see the writes after the commit."""
        self._check_running()
        try:
            given, size = encoded_writes(codec, writes)
            if size >= CHECKED_BYTES_MIN:
                yield from check_sizes(self._sidecar, given, size, self.settings.deadline_s)
            # The caller may change its own buffers afterwards.
            values = {key: bytes(value) for key, value in given.items()}
            waiting = list(values.items())
            while waiting and self.buffers(*waiting[-1], lifetime, BYTES):
                waiting.pop()
            step = put_step([(key, value, lifetime) for key, value in waiting]) if waiting else []
        except BaseException as error:
            self._note_failed_write(object(), error, len(writes))
            raise
        if waiting:
            yield from self._write(step, len(values), sum(len(k) * 4 + len(v) for k, v in waiting))
            self._written_bytes += WRITE_BYTES * len(waiting)
            self.written.update(dict.fromkeys(values, lifetime is DELETION))

    def delete(self, keys: Iterable[str]) -> Flow[None]:
        """Delete keys."""
        # A text is refused here. Other wrong keys are failed writes.
        listed = distinct_keys(keys) if isinstance(keys, str) else keys
        return self.put(dict.fromkeys(listed, b""), DELETION, BYTES)

    def put_if(
        self, key: str, value: Any, expected: Any, lifetime: Lifetime, codec: Codec[Any]
    ) -> Flow[bool]:
        """Write a key if it has the expected value. The commit checks that it still has that value."""
        wanted = None if expected is None else bytes(encoded(codec, key, expected))
        found = yield from self._get_guarded(key)
        # Equal values can have different bytes, as a `dict` in another order has.
        is_expected = found == wanted or (
            found is not None and wanted is not None and (decoded(codec, key, found) == expected) is True
        )
        if is_expected:
            yield from self.put({key: value}, lifetime, codec)
        return is_expected

    def update(
        self, key: str, function: Callable[[Any], Any], lifetime: Lifetime, codec: Codec[Any]
    ) -> Flow[bytes | None]:
        """Replace a key's value by what a function makes of it. Returns the new bytes."""
        old = yield from self._get_guarded(key)
        new = shielded(lambda: function(None if old is None else decoded(codec, key, old)))
        if new is None:
            if old is not None:
                yield from self.delete([key])
            return None
        data = bytes_of(codec, key, new)
        yield from self.put({key: data}, lifetime, BYTES)
        return data

    def _get_guarded(self, key: str) -> Flow[bytes | None]:
        if self._isolation < Level.UPDATE_ATOMIC:
            self._isolation = Level.UPDATE_ATOMIC
        found: bytes | None = (yield from self.get([checked_key(key)]))[key]
        return found

    def increment(self, key: str, by: int, lifetime: Lifetime) -> Flow[int]:
        """Add to a counter. Returns the sum."""
        self._check_running()
        step = add_step(checked_key(key), checked_amount(by), lifetime)
        self._isolation = max(self._isolation, Level.UPDATE_ATOMIC)
        if self._buffer and key in self.written:
            # In one request with the write, a value that is no number would end the attempt.
            yield from self._send([], with_buffer=True)
        result = yield from self._write([step], 1, len(key) * 4 + WRITE_BYTES)
        self.written[key] = False
        return int(result.total)

    def emit(self, topic: str, payload: Any) -> Flow[str]:
        """Write a message, which consumers receive after the commit. Returns the message's id."""
        self._check_running()
        emit = v1.Emit(topic=checked_name(topic, "topic"), payload=bytes(encoded(BYTES, topic, payload)))
        size = emit.ByteSize() + WRITE_BYTES
        return (yield from self._write(_fields_of(v1.Step(emit=emit)), 1, size)).message_id

    def _write(self, step: list[bytes], keys: int, size: int) -> Flow[v1.StepResult]:
        """Take a step that writes, behind all earlier writes."""
        this = object()
        self._writes += 1
        self._doubtful_writes[this] = None
        try:
            if (
                size > BUFFER_BYTES_MAX
                or keys > BUFFER_KEYS_MAX
                or not self._fits_beside_buffer(keys, size)
            ):
                yield from self._send([], with_buffer=True)
            reply = yield from self._send(step, with_buffer=True)
        except BaseException as error:
            self._note_failed_write(this, error, keys)
            raise
        del self._doubtful_writes[this]
        self._written_bytes += size
        return reply.results[-1]

    def _note_failed_write(self, write: object, error: BaseException, keys: int) -> None:
        self._doubtful_writes[write] = error
        # The sidecar holds nothing of a refused write of one key. Of several keys, some may be held.
        if isinstance(error, (InvalidRequest, TypeError)) and keys == 1:
            del self._doubtful_writes[write]

    def nest(self, call: Flow[T], isolation: Level, after: tuple[Token, ...]) -> Flow[T]:
        """Run a nested function as a part of this attempt.

        The sidecar cannot take back a part of an attempt. So the attempt does not commit while the
        function runs, or if the function has failed after a write.
        """
        self._isolation = max(self._isolation, isolation)
        this, writes_before = object(), self._writes
        self._doubtful_calls[this] = None
        try:
            if commits := commits_of(after):
                yield from self._send([Request(after=commits).SerializeToString()])
            self._session = (Token.merge((*self._session, *after)),)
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

    def commit_early(self, also: Tokens) -> Flow[Token]:
        """Commit before the function has returned, with the branches that the tokens ``also`` name."""
        is_pending = self.stores_result and self.serializer is not None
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
        self._check_running()
        if self._doubtful_writes or self._doubtful_calls:
            self._check_writes()
        if not self.name and self._commit is None and (self.id or branches):
            # Somebody may have aborted the id that the function has learned.
            yield from self.begin()
        if branches:
            tokens_of_one_transaction((Token(self.name, self.node), *branches))
            self._isolation = strongest(self._isolation, branches)
            self._session += tuple(Token(commits=branch.commits) for branch in branches)
        if not self._sending.acquire(False):
            yield from self._wait_for_sender()
        request = self._sealed(branches, result)
        if until is None:
            until = self.settings.clock() + self.settings.commit_deadline_s
        try:
            reply: Reply = yield request, outcomes.outcome_wait_s(self.settings, until)
        except AftError as error:
            return (yield from self._decide(request, error, until))
        return reply if self.note_commit(reply) else (yield from self._decide(request, reply, until))

    def plain_commit(self) -> Sendable | None:
        """Give the commit without a result, if it needs no flow. `note_commit` must get the answer."""
        if (
            self.phase is not RUNNING
            or self._pid != NOTED_PID[0]
            or self._doubtful_writes
            or self._doubtful_calls
            or (self.id and not self.name)
            or not self._sending.acquire(False)
        ):
            return None
        return self._sealed((), None)

    def _sealed(self, branches: tuple[Token, ...], result: v1.StoredResult | None) -> Sendable:
        """Take no more writes, and give the commit. The caller has acquired `_sending`."""
        try:
            self.phase = ENDING
            request = self._commit = self._commit or self._commit_request(branches, result)
            return request
        finally:
            self._sending.release()

    def note_commit(self, answer: Answer) -> bool:
        """Take the answer to a commit, if it is a plain success."""
        if isinstance(answer, BaseException) or answer.HasField("error") or answer.replayed:
            return False
        self._note_committed(answer, answer.token, self._sidecar.is_local)
        return True

    def _note_committed(self, reply: Reply, token: bytes, is_local: bool) -> None:
        if not self.name:
            self._sidecar.keep_id(reply.next_id)
            self._note_reply(reply)
        self._commit_token, self.phase = token, COMMITTED
        self.settings.session.add(token, is_local)

    def leave_after(self, request: Sendable, answer: Answer, until: float) -> Flow[None]:
        """End a ``with`` block after an answer to `plain_commit` that is no plain success."""
        try:
            if isinstance(answer, BaseException) and not isinstance(answer, AftError):
                raise answer
            yield from self._decide(request, answer, until)
        except GeneratorExit:
            raise
        except BaseException as refused:
            yield from self._abort_quietly(refused)
            raise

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
                    wait_s = self._pause_for_restart(error)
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
            nodes = dict.fromkeys(branch.node for branch in branches)
            end = Request(commit=v1.Commit(nodes=list(nodes), result=result)).SerializeToString()
        if not self.name:
            # The client must know the id to ask for a lost reply.
            self.tell_id()
            end += WANTS_ID
        elif self.stores_result:
            is_unchanged = self._once_field and self.once is not None and self.once.id == self.id
            end += (
                self._once_field
                if is_unchanged
                else field(ONCE, self._once_in_use().SerializeToString())
            )
        writes = self._buffer_step(len(self._buffer)) if self._buffer else ()
        return joined([self._address(), *writes, end])

    def _check_is_winner(self, reply: Reply) -> None:
        """Raise for a commit that has failed or is a replay, unless this attempt has taken effect."""
        if reply.state != v1.STATE_COMMITTED or reply.error.code == "ID_REUSED":
            raise error_of(reply, self.id, self.name or None)
        # Only this client knows the id of a transaction in one request. Of attempt ids, the nonces
        # count: a sidecar with tokens stores each owner's ids under other names.
        if self.name and nonce_of(attempt_of_commit(reply.token)) != nonce_of(self.name):
            self._failure_in(reply)
            why = "another attempt at the transaction has taken effect, and this one has not"
            raise AlreadyCommitted(why, self.id, session_of_commit(reply.token))

    def _once_in_use(self) -> v1.Once:
        once = self.once or v1.Once()
        return v1.Once(id=self.id, operation=once.operation, fingerprint=once.fingerprint)

    def abort(self) -> Flow[None]:
        """Abort the attempt."""
        self._check_running()
        self.phase = Phase.ENDING
        try:
            if self.name:
                yield from outcomes.abort(self.settings, self.name, self.id)
        except AftError as error:
            self.phase = Phase.COMMITTED if isinstance(error, AlreadyCommitted) else Phase.ABORTED
            raise
        self.phase = Phase.ABORTED

    def leave(self, error: BaseException | None, hands_on: bool = False) -> Flow[None]:
        """End a ``with`` block: commit, hand on, or abort if the block has raised ``error``."""
        if self.phase is not RUNNING:
            if self.phase is Phase.ENDING:
                yield from self._abort_quietly(error)
            return
        if error is not None:
            yield from self._abort_quietly(error)
            return
        try:
            if hands_on:
                yield from self._hand_on()
            else:
                yield from self.commit()
        except GeneratorExit:
            raise
        except BaseException as refused:
            yield from self._abort_quietly(refused)
            raise

    def _hand_on(self) -> Flow[None]:
        self._check_running()
        self._check_writes()
        # A write of another task would stay in the buffer.
        self.phase = ENDING
        try:
            yield from self._send([], with_buffer=True, end=HAND_ON)
        except BaseException:
            self.phase = Phase.ABORTED
            raise
        self.phase = Phase.HANDED_ON

    def run(self, call: Flow[object], until: float) -> Flow[object]:
        """Run the user's function and commit with its value, unless it has ended the attempt."""
        try:
            value = yield from call
        except BaseException as error:
            # A retryable error would say that nothing took effect. After a commit this is wrong.
            if retries.is_retryable(error, begun=True):
                self._check_not_committed(error)
            raise
        is_early = self._commit is not None
        if self._commit is not None and self.phase in (Phase.ENDING, Phase.UNKNOWN):
            # The function has ignored that the outcome of its commit is not known. Commit again.
            self._commit = parsed(self._commit)
            self.phase, self._commit.commit.is_repeated = Phase.RUNNING, bool(self.name)
        elif self._commit_error is not None:
            # The function has ignored that its commit failed. The caller must not take this for success.
            raise self._commit_error
        if self.phase is RUNNING:
            for failed in (*self._doubtful_writes.values(), *self._doubtful_calls.values()):
                # The function has ignored that a write failed. A retry repeats all writes.
                if failed is not None and retries.is_retryable(failed, begun=True):
                    raise failed
            yield from self._commit_with(None if is_early else value, until)
        if is_early and self.stores_result and self.serializer is not None:
            yield from self._store_late(value)
        return value

    def finish(self, value: object, until: float) -> Flow[Token]:
        """Commit the value of a DAG with the transaction, or abort the transaction."""
        try:
            yield from self._commit_with(value, until)
        except GeneratorExit:
            raise
        except BaseException as error:
            yield from self._abort_quietly(error)
            raise
        return self.token

    def _commit_with(self, value: object, until: float) -> Flow[None]:
        result = self._result_of(value, is_late=False)
        until = max(until, self.settings.clock() + self.settings.commit_deadline_s)
        reply = yield from self.commit((), until, result)
        if result is not None and reply.result.format == v1.RESULT_FORMAT_NOT_STORED:
            _warn_once(value, "a limit of the sidecar refuses it")

    def _result_of(self, value: object, is_late: bool) -> v1.StoredResult | None:
        if value is None or self.serializer is None or not self.stores_result:
            return None
        try:
            return results.stored(value, self.serializer)
        except InvalidRequest as refused:
            if self.serializer != "auto" and not is_late:
                raise
            _warn_once(value, refused.message)
            return v1.StoredResult(format=v1.RESULT_FORMAT_NOT_STORED, is_optional=True)

    def _store_late(self, value: object) -> Flow[None]:
        """Store the value of a function that has committed by itself. The commit holds in any case."""
        request = Request(once=self._once_in_use(), late_result=self._result_of(value, is_late=True))
        request.late_result.SetInParent()
        try:
            yield from retries.ask_patiently(self.settings, request)
        except AftError as error:
            _telemetry.logger().warning("a replay will have no value: %s", error)

    def _check_not_committed(self, failure: BaseException) -> None:
        """Raise if the function has sent a commit before its ``failure``."""
        if self.phase is COMMITTED:
            why = f"the function has committed, and failed then: {failure}"
            raise AlreadyCommitted(why, self.id, self.token) from failure
        if self.phase in (Phase.ENDING, Phase.UNKNOWN) and self._commit is not None:
            why = f"the function has sent its commit, and failed then: {failure}"
            is_repeatable = outcomes.is_repeatable(parsed(self._commit))
            raise OutcomeUnknown(why, self.id, self.name or None, is_repeatable) from failure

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


def _fields_of(step: v1.Step) -> list[bytes]:
    return [field(STEP, step.SerializeToString())]


def _warn_once(value: Any, why: str) -> None:
    kind = type(value).__qualname__
    if kind not in _warned_of:
        _warned_of.add(kind)
        # Not `warnings.warn`: a filter can turn that into an error, which would abort the transaction.
        _telemetry.logger().warning("a replay will have no value: %s", why)
