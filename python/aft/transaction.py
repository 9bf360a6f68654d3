# Generated from aio/_transaction.py by tools/generate_blocking.py. Do not edit.
"""A transaction, as a function sees it."""

from __future__ import annotations

import enum
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import datetime
from types import TracebackType
from typing import Any, Generic, Literal, TypeVar, overload

from aft import _telemetry
from aft._attempt import Attempt
from aft._call_stacks import EntryStack, entry_stack
from aft._driver import Driver
from aft._effects import Flow
from aft._lifetime import lifetime_of
from aft._nesting import Block
from aft._requests import Value
from aft._scans import Scanner
from aft._subscripts import Subscripts
from aft.codecs import Codec, V, checked_codec
from aft.errors import InvalidRequest, UnexpectedValue, about_key, quoted
from aft.tokens import Token, Tokens

__all__ = ["ANY_VALUE", "AnyValue", "Transaction", "TransactionScope"]

W = TypeVar("W")


class AnyValue(enum.Enum):
    """The type of `ANY_VALUE`."""

    ANY_VALUE = enum.auto()


ANY_VALUE = AnyValue.ANY_VALUE
"""The default of ``expected``: the key may have any value. ``None`` stands for a missing key."""


class Transaction(Subscripts[V]):
    """Reads and writes that take effect together or not at all.

    Reads are read-atomic: they show all writes of another transaction or none. This transaction sees its
    own writes at once; others see them after the commit. Transactions never wait for each other. What
    happens if two transactions read a key and then write it depends on their ``isolation``.

    Values are those of the client's codec, by default ``bytes``.
    """

    def __init__(self, driver: Driver, attempt: Attempt, codec: Codec[V]) -> None:
        self._driver = driver
        self._attempt = attempt
        self._codec = codec

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {quoted(self.id)} {self._attempt.phase.value}>"

    def with_codec(self, codec: Codec[W]) -> Transaction[W]:
        """Give the same transaction with another codec, for keys whose values have another form."""
        return Transaction(self._driver, self._attempt, checked_codec(codec))

    @property
    def id(self) -> str:
        """The transaction id. Use the same id to retry the transaction."""
        return self._attempt.id

    @property
    def attempt(self) -> str:
        """The attempt id."""
        return self._attempt.attempt_id

    @property
    def node(self) -> str:
        """The address of the node where the transaction runs now."""
        return self._attempt.node

    @property
    def token(self) -> Token:
        """The token to hand on when the block has ended.

        After a step, the token names the running transaction; give it to `Client.step` or
        `Client.join` in the next function. After a commit, it names the session; give it as
        ``after`` to transactions that must read the commit.
        """
        return self._attempt.token

    def get(self, key: str) -> V | None:
        """Read one key; ``None`` if the key has no value."""
        values = self.get_many([key])
        return values[key]

    def get_many(self, keys: Iterable[str]) -> dict[str, V | None]:
        """Read several keys in one round trip."""
        return self._driver.drive(self._attempt.get(keys, self._codec))

    def put(
        self,
        key: str,
        value: V | Value,
        *,
        ttl: float | None = None,
        expires_at: datetime | None = None,
        expected: V | Value | AnyValue | None = ANY_VALUE,
    ) -> None:
        """Write one key.

        The key is missing again ``ttl`` seconds after the call, or at the time ``expires_at``.

        With ``expected``, raises ``UnexpectedValue`` unless the key has this value; ``None`` stands for
        a missing key. The commit raises ``Conflict`` if the value has changed since.
        """
        if isinstance(expected, AnyValue):
            self.put_many({key: value}, ttl=ttl, expires_at=expires_at)
            return
        lifetime = lifetime_of(ttl, expires_at)
        write = self._attempt.put_if(key, value, expected, lifetime, self._codec)
        if not self._driver.drive(write):
            why = f"the key {quoted(key)} does not have the expected value"
            raise about_key(UnexpectedValue(why, self.id), key)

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
        return self._driver.drive(self._attempt.put_if(key, value, None, lifetime, self._codec))

    def put_many(
        self,
        writes: Mapping[str, V | Value],
        *,
        ttl: float | None = None,
        expires_at: datetime | None = None,
    ) -> None:
        """Write several keys in one round trip; ``ttl`` and ``expires_at`` are those of `put`.

        If the call raises, the sidecar may hold some of the writes, and the transaction refuses to
        commit.
        """
        self._driver.drive(self._attempt.put(writes, lifetime_of(ttl, expires_at), self._codec))

    def delete(self, key: str) -> None:
        """Delete one key. Afterwards it reads as if it never had a value."""
        self.delete_many([key])

    def delete_many(self, keys: Iterable[str]) -> None:
        """Delete several keys in one round trip."""
        self._driver.drive(self._attempt.delete(keys))

    @overload
    def scan(
        self,
        prefix: str = "",
        *,
        start_after: str | None = None,
        limit: int | None = None,
        values: Literal[False] = False,
    ) -> Iterator[str]: ...

    @overload
    def scan(
        self,
        prefix: str = "",
        *,
        start_after: str | None = None,
        limit: int | None = None,
        values: Literal[True],
    ) -> Iterator[tuple[str, V]]: ...

    def scan(
        self,
        prefix: str = "",
        *,
        start_after: str | None = None,
        limit: int | None = None,
        values: bool = False,
    ) -> Iterator[Any]:
        """Iterate over the keys that begin with ``prefix``, in order, or over pairs of keys and values.

        The scan is a part of the transaction's reads: it shows all writes of another transaction below
        the prefix or none. It shows the transaction's own writes and deletes. ``start_after`` is a key:
        the scan continues behind it. ``limit`` is the most keys that the scan shows.

        The loop may delete keys, and the scan does not show them afterwards. The scan reads ahead, so it
        can miss the loop's other writes.
        """
        return self._scan(Scanner(prefix, start_after, limit, values, self._codec))

    def items(self, prefix: str = "") -> Iterator[tuple[str, V]]:
        """Iterate over the keys that begin with ``prefix`` and their values, as `scan` does."""
        return self.scan(prefix, values=True)

    def _scan(self, scanner: Scanner) -> Iterator[Any]:
        while not scanner.is_done:
            for found in self._driver.drive(self._attempt.scan(scanner)):
                if (found if isinstance(found, str) else found[0]) not in self._attempt.deleted_keys:
                    yield found

    def emit(self, topic: str, payload: Value) -> str:
        """Send a message if the transaction commits. `Client.consume` receives the message.

        The payload is bytes with every codec. Returns the id of the message.
        """
        return self._driver.drive(self._attempt.emit(topic, payload))

    def commit(self, also: Tokens = ()) -> Token:
        """Commit now, before the end of the block. Returns the session token.

        ``also`` takes the tokens of parallel functions whose branches were not joined before. Writes of
        a branch that no token names are lost.
        """
        return self._driver.drive(self._attempt.commit(also))

    def abort(self) -> None:
        """Abort the transaction: none of its writes takes effect."""
        self._driver.drive(self._attempt.abort())


class TransactionScope(Generic[V]):
    """The context manager behind ``with client.transaction() as txn``."""

    def __init__(
        self, driver: Driver, begin: Callable[[], Flow[Attempt]], *, hands_on: bool = False
    ) -> None:
        self._driver = driver
        self._begin = begin
        self._hands_on = hands_on
        self._block: Block | None = None
        self._entry: EntryStack | None = None
        self._span: Any = None
        # Never waited for: it only tells whether the scope is open. Threads may share a blocking scope.
        self._is_open = threading.Lock()

    def __enter__(self) -> Transaction[V]:
        if not self._is_open.acquire(blocking=False):
            raise InvalidRequest(
                "this transaction is open already: call `transaction`, `step` or `join` once for each "
                "`with` block that runs at the same time"
            )
        span = None
        try:
            span = self._span = _telemetry.begin_span(
                "aft.step" if self._hands_on else "aft.transaction"
            )
            attempt = self._driver.drive(_telemetry.below(span, self._begin()))
        except BaseException as error:
            self._is_open.release()
            if span is not None:
                _telemetry.end_span(span, None, error)
            raise
        self._entry = entry_stack(sys._getframe(1))
        self._block = Block(attempt, self._driver.address, self._entry)
        return Transaction(self._driver, attempt, attempt.settings.codec)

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
            self._driver.drive(block.attempt.leave(error, self._hands_on))
        except BaseException as refused:
            if span is not None:
                _telemetry.end_span(span, block.attempt.id, refused)
            raise
        if span is not None:
            _telemetry.end_span(span, block.attempt.id, error)

    def __del__(self) -> None:
        # The block was entered and can never end, so later calls must not join its transaction.
        if self._block is not None:
            self._block.is_open = False
