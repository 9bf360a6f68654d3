# Generated from aio/_transaction.py by tools/generate_blocking.py. Do not edit.
"""A transaction, as a function sees it."""

from __future__ import annotations

import enum
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from types import TracebackType
from typing import Any, Generic, Literal, TypeVar, overload

from aft import _telemetry
from aft._flows.attempts import chain_step, committing, endings, fast_path, hand_over, nested, operations
from aft._flows.attempts.attempt import Attempt
from aft._flows.attempts.attempt_options import OF_BLOCK, OF_LOCAL_BLOCK, of_step
from aft._flows.base.counters import check_addition
from aft._flows.base.options import Options
from aft._flows.base.settings import Settings, checked_fresh
from aft._flows.base.steps import Step
from aft._flows.queue import messages
from aft._flows.queue.messages import Message
from aft._flows.running import blocks, maps
from aft._flows.running.nesting import Block, EntryStack, entry_stack
from aft._flows.running.scans import Scanner
from aft._functions import calls
from aft._protocol.arguments import UNLIMITED, Lifetime, checked_key, distinct_keys, lifetime_of
from aft._protocol.encoding import Encoded
from aft._protocol.flow import Answer, Flow
from aft._protocol.replies import decoded_values, value_in
from aft._transport.driver import Driver
from aft.codecs import BYTES, Codec, V, Value, checked_codec, decoded
from aft.errors import InvalidRequest, UnexpectedValue, about_key, quoted
from aft.ids import AttemptId, checked_nonce
from aft.policy import Isolation
from aft.tokens import Token, Tokens

__all__ = ["ANY_VALUE", "AnyValue", "Transaction", "TransactionScope"]

T = TypeVar("T")
W = TypeVar("W")


class AnyValue(enum.Enum):
    """The type of `ANY_VALUE`."""

    ANY_VALUE = enum.auto()


ANY_VALUE = AnyValue.ANY_VALUE
"""The default of ``expected``: the key may have any value. ``None`` stands for a missing key."""


class Transaction(Generic[V]):
    """Reads and writes that take effect together or not at all.

    Reads are read-atomic: they show all writes of another transaction or none. This transaction sees its
    own writes at once; others see them after the commit. Transactions hold no locks while they run. What
    happens if two transactions read a key and then write it depends on their ``isolation``.

    Tasks and threads may share a transaction. Their calls act as if one came after the other.

    Values are those of the client's codec, by default ``bytes``.
    """

    def __init__(self, driver: Driver, attempt: Attempt, codec: Codec[V]) -> None:
        self._driver = driver
        self._attempt = attempt
        self._codec = codec

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {quoted(self._attempt.tell_id())} {self._attempt.phase.value}>"

    def with_codec(self, codec: Codec[W]) -> Transaction[W]:
        """Give the same transaction with another codec, for keys whose values have another form."""
        return Transaction(self._driver, self._attempt, checked_codec(codec))

    @property
    def id(self) -> str:
        """The transaction id. Use the same id to retry the transaction."""
        self._begun()
        return self._attempt.tell_id()

    @property
    def attempt(self) -> str:
        """The attempt id. It is the same in all functions of one try at a DAG."""
        attempt = self._begun()
        name = attempt.first or attempt.name or f"{attempt.tell_id()}.{checked_nonce(0)}"
        return AttemptId(name, attempt.id)

    @property
    def node(self) -> str:
        """The address of the node where the transaction runs now."""
        return self._begun().node

    def _begun(self) -> Attempt:
        """Send the beginning, if it still waits for the first read."""
        attempt = self._attempt
        if not attempt.name and attempt.is_running and attempt.is_of_this_process:
            self._driver.drive_now(attempt.begin())
        return attempt

    @property
    def token(self) -> Token:
        """The token to hand on when the block has ended.

        After a step, the token holds the running transaction; give it to `Client.step` or
        `Client.finish` in the next function. After a commit, it names the session; give it as
        ``after`` to transactions that must read the commit.
        """
        return self._attempt.token

    def get(self, key: str, *, fresh: bool = False) -> V | None:
        """Read one key; ``None`` if the key has no value.

        A ``fresh`` read sees each commit that was acknowledged before the call, as far as the earlier
        reads of this transaction allow.
        """
        if fresh:
            return (self.get_many([key], fresh=fresh))[key]
        attempt = self._attempt
        request = fast_path.plain_read(attempt, checked_key(key))
        if request is None:
            value: V | None = (self._read((key,)))[key]
        else:
            answer = self._driver.transport.transact(request, attempt.settings.deadline_s)
            data: Any = value_in(answer, attempt.id, attempt.name)
            attempt.reads.note(key, data)
            value = data if self._codec is BYTES or data is None else decoded(self._codec, key, data)
        return value

    def get_many(self, keys: Iterable[str], *, fresh: bool = False) -> dict[str, V | None]:
        """Read several keys in one round trip. ``fresh`` works as in `get`."""
        attempt, distinct = self._attempt, distinct_keys(keys)
        if fresh and checked_fresh(fresh):
            return self._driver.drive(operations.get(attempt, distinct, self._codec, fresh))
        return self._read(distinct)

    def _read(self, keys: Sequence[str]) -> dict[str, Any]:
        attempt = self._attempt
        request = fast_path.plain_request(attempt, keys) if keys else None
        if request is None:
            return self._driver.drive(operations.get(attempt, keys, self._codec))
        answer: Answer
        try:
            answer = self._driver.transport.transact(request, attempt.settings.deadline_s)
        except BaseException as error:
            answer = error
        found = fast_path.note_values(attempt, request, answer)
        if found is None:
            found = self._driver.drive(fast_path.values_after(attempt, request, answer))
        return found if self._codec is BYTES else decoded_values(found, self._codec)

    def ttl(self, key: str) -> float | None:
        """Give a key's time to live in seconds: ``math.inf`` if it has no end, ``None`` if missing."""
        return self._driver.drive(operations.ttl(self._attempt, key))

    def put(
        self,
        key: str,
        value: V | Value,
        *,
        ttl: float | None = None,
        expires_at: datetime | None = None,
        expected: V | Value | AnyValue | None = ANY_VALUE,
        keep_ttl: bool = False,
    ) -> None:
        """Write one key.

        The key is missing again ``ttl`` seconds after the call, or at the time ``expires_at``. With
        ``keep_ttl``, a key that has a value keeps the end of its lifetime, and these two count only for
        a missing key.

        With ``expected``, raises ``UnexpectedValue`` unless the key has this value; ``None`` stands for
        a missing key. The store's version counts, also if this node has an older one. The commit raises
        ``Conflict`` if the value has changed since, and so does this call if the transaction has read an
        outdated value.
        """
        is_plain = ttl is None and expires_at is None and not keep_ttl
        lifetime = UNLIMITED if is_plain else lifetime_of(ttl, expires_at, keep_ttl)
        if expected is not ANY_VALUE:
            self._put_if(key, value, expected, lifetime)
        elif not operations.buffers(self._attempt, key, value, lifetime, self._codec):
            self._in_turn(operations.put(self._attempt, {key: value}, lifetime, self._codec))

    def _in_turn(self, write: Flow[T]) -> T:
        """Make a call that writes, after the earlier ones of other tasks and threads."""
        attempt = self._attempt
        lock, call = attempt.lock(self._driver.new_lock), attempt.note_call()
        try:
            with lock:
                return self._driver.drive(write)
        finally:
            attempt.note_return(call)

    def _put_if(self, key: str, value: object, expected: object, lifetime: Lifetime) -> None:
        if not self._in_turn(
            operations.put_if(self._attempt, key, value, expected, lifetime, self._codec)
        ):
            why = f"the key {quoted(key)} does not have the expected value"
            raise about_key(UnexpectedValue(why, self._attempt.tell_id()), key)

    def put_if_absent(
        self,
        key: str,
        value: V | Value,
        *,
        ttl: float | None = None,
        expires_at: datetime | None = None,
    ) -> bool:
        """Write a key if it is missing. Returns whether it was.

        The commit raises ``Conflict`` if the key has got a value since.
        """
        lifetime = lifetime_of(ttl, expires_at)
        return self._in_turn(operations.put_if(self._attempt, key, value, None, lifetime, self._codec))

    def put_many(
        self,
        writes: Mapping[str, V | Value],
        *,
        ttl: float | None = None,
        expires_at: datetime | None = None,
        keep_ttl: bool = False,
    ) -> None:
        """Write several keys; the options are those of `put`.

        If the call raises, the sidecar may hold some of the writes, and the transaction refuses to
        commit. It can still commit after an ``InvalidRequest`` for a single key.
        """
        is_plain = ttl is None and expires_at is None and not keep_ttl
        if is_plain and operations.buffers_all(self._attempt, writes, self._codec):
            return
        self._in_turn(
            operations.put(self._attempt, writes, lifetime_of(ttl, expires_at, keep_ttl), self._codec)
        )

    def delete(self, key: str) -> None:
        """Delete one key. Afterwards it reads as if it never had a value."""
        self.delete_many([key])

    def delete_many(self, keys: Iterable[str]) -> None:
        """Delete several keys."""
        self._in_turn(operations.delete(self._attempt, keys))

    def increment(
        self, key: str, by: int = 1, *, ttl: float | None = None, keep_ttl: bool = False
    ) -> int:
        """Add to a number that is stored as decimal text, such as ``b"42"``. Returns the sum.

        A missing key counts as 0. The transaction becomes at least update-atomic, so no other update is
        lost. ``ttl`` and ``keep_ttl`` are those of `put`. The codec `MSGPACK` is refused.

        The sum is a read of the key. If you do not need the sum, `add` avoids the conflicts.
        """
        check_addition(self._codec)
        return self._in_turn(
            operations.increment(self._attempt, key, by, lifetime_of(ttl, None, keep_ttl))
        )

    def add(
        self,
        key: str,
        by: int = 1,
        *,
        at_least: int | None = None,
        at_most: int | None = None,
        ttl: float | None = None,
        keep_ttl: bool = False,
    ) -> None:
        """Add to the newest value of a number at the commit, so concurrent additions rarely conflict.

        If the sum would be below ``at_least`` or above ``at_most``, the commit raises ``OutOfRange``,
        and nothing takes effect. The call itself reserves nothing.

        A transaction that also reads the key sees the sum, and can conflict as after `increment`. A
        later put or delete replaces the addition and its bounds. The number's form, the isolation,
        ``ttl`` and ``keep_ttl`` are those of `increment`.
        """
        lifetime = lifetime_of(ttl, None, keep_ttl)
        check_addition(self._codec)
        self._in_turn(operations.add(self._attempt, key, by, at_least, at_most, lifetime))

    def update(
        self,
        key: str,
        function: Callable[[V | None], V | None],
        *,
        ttl: float | None = None,
        keep_ttl: bool = False,
    ) -> V | None:
        """Replace a key's value by what a plain function makes of it. Returns the new value.

        ``None`` stands for a missing key, also as the function's result. The transaction becomes at
        least update-atomic, so no other update is lost. ``ttl`` and ``keep_ttl`` are those of `put`.
        """
        lifetime = lifetime_of(ttl, None, keep_ttl)
        data = self._in_turn(operations.update(self._attempt, key, function, lifetime, self._codec))
        return None if data is None else decoded(self._codec, key, data)

    @overload
    def scan(
        self,
        prefix: str = "",
        *,
        start_after: str | None = None,
        end_before: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        values: Literal[False] = False,
        fresh: bool = False,
    ) -> Iterator[str]: ...

    @overload
    def scan(
        self,
        prefix: str = "",
        *,
        start_after: str | None = None,
        end_before: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        values: Literal[True],
        fresh: bool = False,
    ) -> Iterator[tuple[str, V]]: ...

    def scan(
        self,
        prefix: str = "",
        *,
        start_after: str | None = None,
        end_before: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        values: bool = False,
        fresh: bool = False,
    ) -> Iterator[Any]:
        """Iterate over the keys that begin with ``prefix``, in order, or over pairs of keys and values.

        The scan is a part of the transaction's reads: it shows all writes of another transaction below
        the prefix or none. It shows the transaction's own writes and deletes. It shows only
        keys above ``start_after`` and below ``end_before``. With ``reverse``, the greatest key comes
        first. Both bounds must begin with ``prefix``. ``limit`` is the most keys that the scan shows,
        from 1 to 1,000,000. ``fresh`` works as in `get`.

        The loop may delete keys, and the scan does not show them afterwards. The scan reads ahead, so it
        can miss the loop's other writes.
        """
        return self._scan(
            Scanner(prefix, start_after, limit, values, self._codec, fresh, end_before, reverse)
        )

    def items(
        self,
        prefix: str = "",
        *,
        start_after: str | None = None,
        end_before: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        fresh: bool = False,
    ) -> Iterator[tuple[str, V]]:
        """Iterate over the keys that begin with ``prefix`` and their values, as `scan` does."""
        bounds = calls.given(
            start_after=start_after, end_before=end_before, reverse=reverse or None, limit=limit
        )
        return self.scan(prefix, values=True, fresh=fresh, **bounds)

    def _scan(self, scanner: Scanner) -> Iterator[Any]:
        while not scanner.is_done:
            for found in self._driver.drive(scanner.next_page(self._attempt.settings, self._attempt)):
                if not self._attempt.writes.written.get(found if isinstance(found, str) else found[0]):
                    yield found

    def emit(
        self,
        topic: str,
        payload: Value,
        *,
        key: str | None = None,
        delay: float | timedelta | None = None,
        at: datetime | None = None,
    ) -> str:
        """Send a message if the transaction commits. `Client.consume` receives the message.

        The payload is bytes with every codec. Returns the id of the message.

        In a shared group, messages with the same ``key`` come in order, one at a time. The message is
        due ``delay`` seconds after this call, or at the time ``at``, up to 366 days ahead. Until then,
        it blocks no other message.
        """
        step = messages.emit_step(topic, payload, key, delay, at)
        return self._in_turn(operations.change_queue(self._attempt, step))

    def cancel(self, topic: str, message_id: str) -> None:
        """Delete a message that was emitted with ``delay`` or ``at``. It may be gone already."""
        self._in_turn(operations.change_queue(self._attempt, messages.cancel_step(topic, message_id)))

    def ack(self, message: Message) -> None:
        """Acknowledge a message with the commit, so that the transaction takes effect once for it.

        Raises ``UnexpectedValue`` if the group has taken the message back, if the message is cancelled,
        or if another transaction has acknowledged it. If that happens after this call, the commit raises
        ``Conflict``.

        Raises ``InvalidRequest`` with the reason ``message_acknowledged`` if the message's own loop or
        `Client.ack` has acknowledged it.
        """
        self._in_turn(operations.change_queue(self._attempt, messages.ack_step(message)))

    def on_commit(self, callback: Callable[[], object]) -> None:
        """Call a function once, after the commit. In a nested call, this is the outermost commit.

        The callback does not run after an abort, for an earlier try, or in a replay. Its exception is
        logged, and the further callbacks still run. The callback is lost if the process dies after the
        commit, or if the outcome stays unknown: use `emit` for work that must happen. The callback of
        an asyncio transaction may be asynchronous, too. In a step, the call raises ``InvalidRequest``.
        """
        calls.check_function(callback)
        nested.on_commit(self._attempt, callback)

    def commit(self, also: Tokens = ()) -> Token:
        """Commit now, before the end of the block. Returns the session token.

        ``also`` takes the tokens of parallel functions whose branches were not joined before. Writes of
        a branch that no token names are lost.

        Under an ``id``, the value that the function returns afterwards is stored for replays, too.
        """
        token = self._driver.drive(committing.commit_early(self._attempt, also))
        if self._attempt.callbacks is not None:
            self._driver.call_back(self._attempt.callbacks.take())
        return token

    def abort(self) -> None:
        """Abort the transaction: none of its writes takes effect. In a chain, no step can go on."""
        self._driver.drive(endings.abort(self._attempt))

    def __getitem__(self, key: str) -> V:
        """Read a key: ``txn[key]``. Raises ``KeyError`` if the key has no value."""
        data = self.with_codec(BYTES).get(key)
        if data is None:
            raise KeyError(key)
        return decoded(self._codec, key, data)

    def __setitem__(self, key: str, value: V | Value) -> None:
        """Write a key: ``txn[key] = value``."""
        self.put(key, value)

    def __delitem__(self, key: str) -> None:
        """Delete a key: ``del txn[key]``. Raises ``KeyError`` if the key has no value."""
        take = maps.take(self._attempt, checked_key(key), bytes, fresh=False)
        if self._in_turn(take) is maps.MISSING:
            raise KeyError(key)

    def __contains__(self, key: str) -> bool:
        """Whether a key has a value: ``key in txn``. This reads the key."""
        return self.with_codec(BYTES).get(key) is not None

    # Without this, Python would iterate by `txn[0]`, `txn[1]`, ... Scans list keys.
    __iter__ = None


class TransactionScope(Generic[V]):
    """The context manager behind ``with client.transaction() as txn``."""

    _block: Block | None = None
    _entry: EntryStack | None = None
    _span: Any = None

    def __init__(
        self,
        driver: Driver,
        settings: Settings,
        isolation: Isolation | None,
        options: Options | None = None,
        tokens: Tokens = None,
        *,
        step: Step | None = None,
        keeps_open: bool = False,
        token_chars_max: int = hand_over.TOKEN_CHARS,
    ) -> None:
        self._driver = driver
        self._settings = settings
        self._level = settings.level(isolation)
        self._options = options
        self._tokens = tokens
        self._hands_on = step is not None
        self._step = step
        self._keeps_open = keeps_open
        self._ending = of_step(token_chars_max) if self._hands_on else OF_BLOCK
        # Never waited for: it only tells whether the scope is open. Threads may share a blocking scope.
        self._is_open = threading.Lock()

    def __enter__(self) -> Transaction[V]:
        if not self._is_open.acquire(False):
            raise InvalidRequest(
                "this transaction is open already: call `transaction` or `step` once for each "
                "`with` block that runs at the same time"
            )
        span, driver = None, self._driver
        try:
            if _telemetry.is_on():
                span = self._span = _telemetry.begin_span(
                    "aft.step" if self._hands_on else "aft.transaction"
                )
            attempt = self._without_request(span)
            if attempt is None:
                enter = blocks.enter(
                    self._settings,
                    driver.transport,
                    self._level,
                    self._options,
                    self._tokens,
                    self._step,
                    self._keeps_open,
                    self._ending,
                )
                attempt = driver.drive(_telemetry.below(span, enter))
        except BaseException as error:
            self._is_open.release()
            if span is not None:
                _telemetry.end_span(span, None, error)
            raise
        if self._hands_on and self._tokens is None:
            chain_step.run_step(attempt, self._step)
            attempt.keeps_open = self._keeps_open
        self._entry = entry_stack(sys._getframe(1))
        self._block = Block(attempt, driver.transport.address, self._entry)
        return Transaction(driver, attempt, attempt.settings.codec)

    def _without_request(self, span: Any) -> Attempt | None:
        """Make an attempt whose beginning waits for the first read, if nothing needs an answer now."""
        options = self._options
        if self._hands_on or (options is not None and not options.needs_no_answer):
            return None
        after = () if options is None else options.session()
        attempt = Attempt(self._settings, self._driver.transport, self._level, OF_LOCAL_BLOCK, after)
        attempt.is_fresh = (
            self._settings.fresh if options is None else self._settings.is_fresh(options.fresh)
        )
        if span is not None:
            attempt.traceparent = _telemetry.traceparent(span)
        return attempt if attempt.can_begin_later() else None

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        block, span, entry = self._block, self._span, self._entry
        self._block = self._entry = None
        self._is_open.release()
        if block is None:
            return
        # The tasks of a generator's caller have inherited the block. They go on after a `break`.
        is_abandoned = isinstance(error, GeneratorExit) and entry is not None
        block.close(has_failed=error is not None and not is_abandoned)
        try:
            if self._driver.has_tasks and error is None:
                self._driver.drive(endings.leave_tasks(block.attempt))
            request = (
                committing.plain_commit(block.attempt) if error is None and not self._hands_on else None
            )
            if request is None:
                self._driver.drive(endings.leave(block.attempt, error))
            else:
                self._commit(block.attempt, request)
        except BaseException as refused:
            if span is not None:
                _telemetry.end_span(span, block.attempt.tell_id(), refused)
            raise
        finally:
            if block.attempt.chain is not None and block.attempt.chain.dag is not None:
                chain_step.tell_dag(block.attempt)
        if span is not None:
            _telemetry.end_span(span, block.attempt.tell_id(), error)
        if block.attempt.callbacks is not None:
            self._driver.call_back(block.attempt.callbacks.take())

    def _commit(self, attempt: Attempt, request: Encoded) -> None:
        settings = self._settings
        until = settings.clock() + settings.commit_deadline_s
        answer: Answer
        try:
            answer = self._driver.transport.transact(request, settings.first_outcome_s)
        except BaseException as error:
            answer = error
        if not committing.note_commit(attempt, answer):
            self._driver.drive(endings.leave_after(attempt, request, answer, until))

    def __del__(self) -> None:
        # The block was entered and can never end, so later calls must not join its transaction.
        if self._block is not None:
            self._block.is_open = False
